package httpapi

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

// The handlers accept a request body if and only if the OpenAPI schema allows it. Each field of
// each request is in turn omitted, set to null, misspelled, given the wrong type and left empty.
func TestRequestValidationMatchesOpenAPI(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	tried := 0
	for _, b := range jsonBodies(t) {
		for _, sample := range samples(b.schema) {
			require.NoError(t, b.schema.Validate(sample))
			require.Empty(t, b.validationError(t, sample), "%s %v", b.target, sample)
			eachMutation(sample, func(what string, invalid bool, changed any) {
				bySchema, byHandler := b.schema.Validate(changed), b.validationError(t, changed)
				allowed := bySchema == nil
				require.False(t, invalid && allowed, "%s: the document allows %s in %v", b.target, what, sample)
				require.Equal(t, allowed, byHandler == "", "%s: %s in %v: the schema reports %v, the handler %q",
					b.target, what, sample, bySchema, byHandler)
				tried++
			})
		}
	}
	require.Greater(t, tried, 1000)
}

// The OpenAPI document lists every field that the handlers accept. The test reads the list of
// accepted fields from the error message for an unknown field.
func TestOpenAPIListsEveryField(t *testing.T) {
	t.Parallel()
	for _, b := range jsonBodies(t) {
		for _, sample := range samples(b.schema) {
			sample.(map[string]any)["unknown"] = 1
			_, known, _ := strings.Cut(b.validationError(t, sample), "valid fields: ")
			known, _, _ = strings.Cut(known, ";")
			require.ElementsMatch(t, slices.Collect(maps.Keys(properties(b.schema))), strings.Split(known, ", "), b.target)
		}
	}
}

// The OpenAPI document lists every transaction operation that the parser accepts. The test reads
// the list of accepted operations from the error message for an empty operation.
func TestOpenAPIListsEveryTxnOperation(t *testing.T) {
	_, err := kvjson.ParseTxn([]byte(`{"then":[{}]}`))
	require.Error(t, err)
	_, known, _ := strings.Cut(err.Error(), "exactly one of ")
	require.ElementsMatch(t, slices.Collect(maps.Keys(loadOpenAPI(t).Components.Schemas["Op"].Value.Properties)), strings.Split(known, ", "))
}

// Every example in the OpenAPI document matches its schema and is accepted by the handler.
func TestOpenAPIExamplesAreValid(t *testing.T) {
	for _, b := range jsonBodies(t) {
		require.NotNil(t, b.example, b.target)
		require.NoError(t, b.schema.Validate(b.example), b.target)
		require.Empty(t, b.validationError(t, b.example), b.target)
	}
}

// jsonBody describes the JSON request body of an operation in the OpenAPI document.
type jsonBody struct {
	method, target string
	schema         *jsonschema.Schema
	example        any
}

func jsonBodies(t *testing.T) (list []jsonBody) {
	t.Helper()
	raw, err := jsonschema.UnmarshalJSON(bytes.NewReader(openAPI))
	require.NoError(t, err)
	c := jsonschema.NewCompiler()
	c.AssertContent()
	require.NoError(t, c.AddResource("openapi.json", raw))
	for path, item := range apiPaths(loadOpenAPI(t)) {
		for method, o := range item.Operations() {
			if o.RequestBody == nil || o.RequestBody.Value.Content.Get(jsonText).Example == nil {
				continue
			}
			content := o.RequestBody.Value.Content.Get(jsonText)
			schema, err := c.Compile("openapi.json" + content.Schema.Ref)
			require.NoError(t, err)
			list = append(list, jsonBody{method, strings.NewReplacer("{consumer}", "payments", "{key}", "order-1").Replace(path), schema, content.Example})
		}
	}
	require.Len(t, list, 15)
	return list
}

// validationError returns the handler's error message for body, or "" if the body is valid.
func (b *jsonBody) validationError(t *testing.T, body any) string {
	t.Helper()
	text, err := json.Marshal(body)
	require.NoError(t, err)
	r := httptest.NewRequest(b.method, b.target, bytes.NewReader(text))
	r.Header.Set("Idempotency-Key", "a")
	w := httptest.NewRecorder()
	newAPI(stubNode{response: timeout}).ServeHTTP(w, r)
	if w.Code == http.StatusGatewayTimeout {
		return ""
	}
	var p problem.Details
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &p))
	require.Equal(t, http.StatusBadRequest, w.Code, p.Detail)
	return p.Detail
}

// properties returns all fields of an object schema, including those from allOf, oneOf and $ref.
func properties(s *jsonschema.Schema) map[string]*jsonschema.Schema {
	all := map[string]*jsonschema.Schema{}
	for _, part := range append(slices.Concat(s.AllOf, s.OneOf), s.Ref) {
		if part != nil {
			maps.Copy(all, properties(part))
		}
	}
	maps.Copy(all, s.Properties)
	return all
}

// someText is valid as plain text, as base64 and as hexadecimal.
const someText = "2c2c"

// somePrefixes holds a valid value for each form of the prefix of a put_next.
var somePrefixes = map[string][]any{"prefix": {"a/"}, "prefix_base64": {"YS8="}}

// samplesOfField is like samples, for the field of an object.
func samplesOfField(fields map[string]*jsonschema.Schema, name string) []any {
	if prefixes, ok := somePrefixes[name]; ok {
		return prefixes
	}
	return samples(fields[name])
}

// samples returns valid values for a schema. Together they cover every field and every enum value.
func samples(s *jsonschema.Schema) (list []any) {
	switch {
	case s.Ref != nil:
		return samples(s.Ref)
	case s.Enum != nil:
		return s.Enum.Values
	case s.Types.String() == "[array]":
		for _, x := range samples(s.Items2020) {
			list = append(list, []any{x})
		}
	case s.Types.String() == "[object]":
		all := properties(s)
		for _, name := range slices.Sorted(maps.Keys(all)) {
			for _, x := range samplesOfField(all, name) {
				list = append(list, withRequiredFields(s, all, map[string]any{name: x}))
			}
		}
	default:
		return map[string][]any{"[string]": {someText}, "[integer]": {7}, "[boolean]": {true}}[s.Types.String()]
	}
	return list
}

// withRequiredFields adds the fewest fields to an object that make it valid for the schema.
func withRequiredFields(s *jsonschema.Schema, all map[string]*jsonschema.Schema, partial map[string]any) map[string]any {
	for queue := []map[string]any{partial}; ; queue = queue[1:] {
		if s.Validate(queue[0]) == nil {
			return queue[0]
		}
		for _, name := range slices.Sorted(maps.Keys(all)) {
			if _, present := queue[0][name]; !present {
				more := maps.Clone(queue[0])
				more[name] = samplesOfField(all, name)[0]
				queue = append(queue, more)
			}
		}
	}
}

// eachMutation calls f with copies of x that each differ from x in one place. The "invalid"
// argument of f is true if no schema should allow the change.
func eachMutation(x any, f func(what string, invalid bool, changed any)) {
	switch x := x.(type) {
	case map[string]any:
		for name, v := range x {
			with := func(name string, v any) map[string]any {
				y := maps.Clone(x)
				y[name] = v
				return y
			}
			without := maps.Clone(x)
			delete(without, name)
			f("no "+name, false, without)
			f(name+" null", true, with(name, nil))
			f(name+" duplicated in upper case", true, with(strings.ToUpper(name), v))
			eachMutation(v, func(what string, invalid bool, y any) { f(name+"."+what, invalid, with(name, y)) })
		}
	case []any:
		f("an empty array", false, []any{})
		f("null", true, []any{nil})
		eachMutation(x[0], func(what string, invalid bool, y any) { f("[0]"+what, invalid, []any{y}) })
	case string:
		f("an empty string", false, "")
		f("a number", true, 7)
	default:
		f("a string", true, someText)
	}
}
