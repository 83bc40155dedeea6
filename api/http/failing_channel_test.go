package httpapi_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/servertest"
)

// The log, the status and the doctor name a queue whose timers fail, and the timers of the others go on.
func TestFailingChannelIsNamed(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	out := &log{}
	s := setupLogged(t, slog.New(slog.NewTextHandler(out, nil)))
	s.declare("orders", "")
	s.declare("reminders", "")
	_, err := s.pool.Exec(t.Context(), `
		create function public.injected() returns trigger language plpgsql as $$ begin raise 'injected'; end $$;
		create trigger injected before update on leat.queue_runs for each row when (new.routing_key = 'poison') execute function public.injected()`)
	require.NoError(t, err)
	s.publish("orders", `{"payload":1,"routingKey":"poison","delay":"300ms"}`)
	s.publish("reminders", `{"payload":2,"delay":"300ms"}`)

	require.Len(t, read[api.PollResult](s.must(200, "POST", "/v1/queues/reminders/poll", `{"wait":"1m"}`)).Deliveries, 1)
	const named = "except for channel orders: ERROR: injected"
	require.Eventually(t, func() bool { return contains(s.must(200, "GET", "/v1/status", "").body, named) }, timeout, 20*time.Millisecond)
	require.Eventually(t, func() bool { return contains(s.must(200, "GET", "/v1/doctor", "").body, named) }, timeout, 200*time.Millisecond)
	require.Eventually(t, func() bool { return strings.Contains(out.String(), named) }, timeout, 20*time.Millisecond)
}
