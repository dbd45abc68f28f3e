// Package canontest mutates records one field at a time, to test that every field is encoded.
package canontest

import (
	"reflect"
	"testing"
	"unsafe"
)

// EachField calls check once for each field of T, with a new sample in which only that field is
// changed. It includes unexported fields and fields of embedded structs. The name passed to check
// has the form "Client.TTL".
func EachField[T any](t testing.TB, sample func() *T, check func(name string, changed *T)) {
	t.Helper()
	typ := reflect.TypeFor[T]()
	for _, f := range reflect.VisibleFields(typ) {
		if f.Anonymous {
			continue // the fields of an embedded struct are visited separately
		}
		x := sample()
		Change(t, x, f.Name)
		check(typ.Name()+"."+f.Name, x)
	}
}

// Change modifies the named field of a struct. The record argument must point to the struct. Change
// fails the test if the field's type is not supported.
func Change(t testing.TB, record any, field string) {
	t.Helper()
	f := reflect.ValueOf(record).Elem().FieldByName(field)
	change(t, field, reflect.NewAt(f.Type(), unsafe.Pointer(f.UnsafeAddr())).Elem())
}

func change(t testing.TB, field string, v reflect.Value) {
	t.Helper()
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(!v.Bool())
	case reflect.Uint8, reflect.Uint64:
		v.SetUint(v.Uint() + 1)
	case reflect.String:
		v.SetString(v.String() + "x")
	case reflect.Array:
		change(t, field, v.Index(v.Len()-1))
	case reflect.Slice:
		v.Set(reflect.Append(v.Slice3(0, v.Len(), v.Len()), reflect.Zero(v.Type().Elem())))
	default:
		t.Fatalf("field %s has unsupported kind %v; add a case that changes its value", field, v.Kind())
	}
}
