package client

import (
	"database/sql"
	"math/big"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAStateWithAReferenceNeedsAClone(t *testing.T) {
	t.Parallel()
	type date time.Time
	type account struct {
		owner  string
		opened [2]date
		closed sql.NullTime
	}
	opened := account{owner: "Ada", opened: [2]date{}, closed: sql.NullTime{}}
	for _, state := range []any{1, 0.5, true, "open", time.Now(), time.Second, opened, struct{}{}} {
		require.False(t, holdsReference(reflect.TypeOf(state)), "%T", state)
	}
	for _, state := range []any{&account{}, []byte{}, map[int]int{}, big.Int{}, [1]struct{ reason error }{}, time.Now, make(chan int)} {
		require.True(t, holdsReference(reflect.TypeOf(state)), "%T", state)
	}
}
