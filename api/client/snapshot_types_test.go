package client

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestATypeShowsTheFieldsThatItHasGained(t *testing.T) {
	t.Parallel()
	type (
		item struct{ Price int }
		tree map[string]tree
		then struct {
			ID     int `json:"id"`
			Items  []item
			Parent *then
			Tags   tree
		}
		identity struct {
			ID int `json:"id,omitempty"`
		}
		sameJSON struct {
			*identity

			Parent *sameJSON
			Lines  map[string]*struct{ Price float64 } `json:"Items"`
			Cache  int                                 `json:"-"`
			Tags   time.Time
		}
		frozen struct {
			Frozen bool `json:"frozen,omitempty"`
		}
		embedding struct {
			identity
			frozen
		}
		discounted struct {
			Items [2]struct {
				Discount int `json:",omitzero"`
			}
		}
	)
	earlier := fieldsOf(reflect.TypeFor[then]())
	for state, reason := range map[reflect.Type]string{
		reflect.TypeFor[*then]():                    "",
		reflect.TypeFor[sameJSON]():                 "",
		reflect.TypeFor[identity]():                 "",
		reflect.TypeFor[tree]():                     "",
		reflect.TypeFor[frozen]():                   "it lacks state.frozen",
		reflect.TypeFor[embedding]():                "it lacks state.frozen",
		reflect.TypeFor[discounted]():               "it lacks state.Items.Discount",
		reflect.TypeFor[struct{ Parent *frozen }](): "it lacks state.Parent.frozen",
		reflect.TypeFor[struct{ Tags []frozen }]():  "it lacks state.Tags.frozen",
	} {
		if err := fieldsOf(state).checkAddedSince(earlier); reason == "" {
			require.NoError(t, err, state)
		} else {
			require.EqualError(t, err, reason, state)
		}
	}
}
