package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestTopology(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("alone", `{}`)
	s.declare("parked", `{}`)
	s.declare("mail", `{"policy":{"deadLetterTo":"parked"}}`)
	for _, name := range []string{"shop", "orders", "bills", "old.orders"} {
		s.declare(name, `{}`)
	}
	for _, link := range []string{"shop orders a", "shop orders b", "orders bills a", "orders mail a", "old.orders parked a"} {
		words := strings.Fields(link)
		s.must(201, "PUT", "/v1/links", fmt.Sprintf(`{"source":%q,"target":%q,"match":{"type":"exact","pattern":%q}}`, words[0], words[1], words[2]))
	}
	for query, want := range map[string]string{
		"":                       "mail>parked:0 old.orders>parked:1 orders>bills:1 orders>mail:1 shop>orders:2 map[] true",
		"?around=bills":          "orders>bills:1 shop>orders:2 map[orders:1] true",
		"?search=AIL":            "mail>parked:0 orders>mail:1 shop>orders:2 map[orders:1 parked:1] true",
		"?search=orders&limit=3": "orders>bills:1 shop>orders:2 map[orders:1] false",
		"?around=alone":          "map[] true",
		"?around=order":          "map[] true",
	} {
		graph := read[api.Topology](s.must(200, "GET", "/v1/topology"+query, ""))
		got, ends := "", map[string]bool{}
		for _, e := range graph.Edges {
			got += fmt.Sprintf("%s>%s:%d ", e.Source, e.Target, e.Links)
			ends[e.Source], ends[e.Target] = true, true
		}
		require.Equal(t, want, got+fmt.Sprint(graph.Hidden, graph.Complete), query)
		require.Len(t, graph.Channels, len(ends), query)
		require.Equal(t, 6, graph.Total)
	}
}
