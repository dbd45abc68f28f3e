package kvpgx

import (
	"reflect"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
)

// pgx adds methods to these interfaces in minor releases. A type that does not embed its interface
// would then stop compiling, for every user of this package.
func TestTypesEmbedTheInterfacesOfPgx(t *testing.T) {
	for ours, theirs := range map[reflect.Type]reflect.Type{
		reflect.TypeFor[rows]():         reflect.TypeFor[pgx.Rows](),
		reflect.TypeFor[row]():          reflect.TypeFor[pgx.Row](),
		reflect.TypeFor[batchResults](): reflect.TypeFor[pgx.BatchResults](),
		reflect.TypeFor[savepointTx]():  reflect.TypeFor[pgx.Tx](),
		reflect.TypeFor[joinedTx]():     reflect.TypeFor[pgx.Tx](),
	} {
		embeds := slices.ContainsFunc(reflect.VisibleFields(ours), func(field reflect.StructField) bool {
			return field.Anonymous && field.Type == theirs
		})
		assert.True(t, embeds, "%v must embed %v", ours, theirs)
	}
}
