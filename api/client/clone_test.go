package client

import (
	"container/list"
	"errors"
	"io"
	"math/big"
	"net/netip"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestACloneSharesNothingThatCanChange(t *testing.T) {
	t.Parallel()
	type state struct {
		amount *big.Int
		tags   map[string][]any
		queue  *list.List
		self   *state
		at     time.Time
		reason error
		nested [1]struct{ bytes []byte }
	}
	build := func() *state {
		s := &state{amount: big.NewInt(7), tags: map[string][]any{"a": {new(1), map[string]any{}}}, queue: list.New(), at: time.Unix(1, 0), reason: io.EOF}
		s.self, s.nested[0].bytes = s, []byte("x")
		s.queue.PushBack(1)
		return s
	}
	original := build()
	fresh, whole := clone(original)
	require.True(t, whole)
	require.Equal(t, original, fresh)
	require.Same(t, fresh, fresh.self)
	require.Same(t, io.EOF, fresh.reason)
	require.Nil(t, fresh.queue.Front().Next(), "the list's elements point into the list")
	fresh.amount.Add(fresh.amount, fresh.amount)
	*fresh.tags["a"][0].(*int), fresh.tags["a"][1].(map[string]any)["b"], fresh.nested[0].bytes[0] = 2, 1, 'y'
	fresh.queue.PushBack(2)
	require.Equal(t, build(), original)

	for _, value := range []any{netip.MustParseAddr("192.0.2.1"), netip.MustParsePrefix("2001:db8::/32"), reflect.TypeFor[state]()} {
		same, whole := clone(map[any]bool{value: true})
		require.True(t, whole && same[value], "a %T stays equal to its original", value)
	}

	type service struct{ mu sync.Mutex }
	locked := &service{}
	mixed := map[string]any{"service": locked, "amounts": []int{1}}
	partial, whole := clone(mixed)
	require.False(t, whole)
	require.Same(t, &locked.mu, &partial["service"].(*service).mu)
	clear(partial["amounts"].([]int))
	require.Equal(t, []int{1}, mixed["amounts"])
}

type status struct{ labels map[string]bool }

var (
	frozen   = &status{map[string]bool{"frozen": true}}
	closed   status
	template struct{ reasons []any }
)

func TestACloneKeepsSentinels(t *testing.T) {
	t.Parallel()
	failure, own := errors.New("refused"), &status{}
	template.reasons = []any{frozen, &closed, failure, own}
	fresh, whole := clone(&template)
	require.True(t, whole)
	require.NotSame(t, &template, fresh)
	for i, sentinel := range template.reasons[:3] {
		require.Same(t, sentinel, fresh.reasons[i])
	}
	require.NotSame(t, own, fresh.reasons[3])
}
