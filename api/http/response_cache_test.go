package httpapi_test

import (
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
)

// Requests with max-age share a cached response if they have the same rights. Other requests bypass the cache.
func TestResponseCache(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	ada := admin.user("ada", "application", may("shop.#", "read"))
	bob := admin.user("bob", "application", may("shop.#", "read"))
	eve := admin.user("eve", "application", may("mine", "read"))
	channels := func(s site, control string) (n int, age string) {
		headers := header{}
		if control != "" {
			headers["Cache-Control"] = control
		}
		r := s.must(http.StatusOK, http.MethodGet, "/v1/channels", "", headers)
		return len(read[api.ChannelList](r).Channels), r.header.Get("Age")
	}
	admin.declare("shop.new", `{}`)
	began := time.Now()
	n, age := channels(ada, "max-age=60")
	require.Equal(t, 1, n)
	seconds, err := strconv.ParseUint(age, 10, 31)
	require.NoError(t, err)
	require.LessOrEqual(t, time.Duration(seconds)*time.Second, time.Since(began), "no older than the request")
	admin.declare("shop.old", `{}`)
	n, age = channels(bob, "Max-Age=60")
	require.Equal(t, 1, n, "as a moment ago")
	require.NotEmpty(t, age)
	for _, own := range []string{"", "max-age=60, no-cache", "max-age=x", "only-if-cached"} {
		n, age = channels(bob, own)
		require.Equal(t, 2, n, own)
		require.Empty(t, age)
	}
	n, _ = channels(bob, "max-age=0")
	require.Equal(t, 2, n)
	n, _ = channels(ada, "max-age=60")
	require.Equal(t, 2, n, "max-age=0 renews the shared response")
	n, _ = channels(eve, "max-age=60")
	require.Zero(t, n)
	n, _ = channels(admin, "max-age=60")
	require.Equal(t, 2, n)

	// Errors are not cached.
	young := header{"Cache-Control": "max-age=60"}
	admin.must(http.StatusNotFound, http.MethodGet, "/v1/channels/shop.late", "", young)
	admin.declare("shop.late", `{}`)
	admin.must(http.StatusOK, http.MethodGet, "/v1/channels/shop.late", "", young)

	// Concurrent identical requests share one execution. Separate executions would report different ages for this
	// message.
	admin.publish("shop.new", `{"payload":1}`)
	bodies := make([]string, 10)
	var all errgroup.Group
	for i := range bodies {
		all.Go(func() error {
			bodies[i] = string(admin.call(http.MethodGet, "/v1/channels?sort=oldest", "", young).body)
			return nil
		})
	}
	require.NoError(t, all.Wait())
	require.Contains(t, bodies[0], `"ready":1`)
	for _, body := range bodies {
		require.Equal(t, bodies[0], body)
	}
}
