package amqp_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

// HTTP, the management API and AMQP all say that the database is read-only.
func TestReadOnlyDatabaseIsNamed(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	listener := servertest.Listen(t)
	web := servertest.Start(t, server.Config{AMQPListener: listener, DatabaseURL: dbtest.URL(pool)}).URL
	conn := broker{address: listener.Addr().String()}.dial(t)
	blocked := conn.NotifyBlocked(make(chan rabbit.Blocking, 2))
	ch := open(t, conn)
	must(ch.QueueDeclare("orders", true, false, false, false, nil))
	require.NoError(t, ch.ExchangeDeclare("shop", "direct", true, false, false, false, nil))
	must(pool.Exec(t.Context(), `
		create table public.read_only as select;
		create function public.refuse() returns trigger language plpgsql security definer as $$
		begin if exists (select from public.read_only) then raise read_only_sql_transaction; end if; return new; end $$;
		create trigger refuse before insert on leat.events for each row execute function public.refuse()`))
	defer func() { must(pool.Exec(t.Context(), `delete from public.read_only`)) }()

	for path, body := range map[string]string{
		"/v1/channels/orders/messages":      `{"messages":[{"payload":1}]}`,
		"/api/bindings/%2F/e/shop/q/orders": `{"routing_key":"orders"}`,
	} {
		response, err := http.Post(web+path, "application/json", strings.NewReader(body))
		require.NoError(t, err)
		problem := string(must(io.ReadAll(response.Body)))
		require.NoError(t, response.Body.Close())
		require.Contains(t, problem, "The database is read-only", path)
		require.Contains(t, problem, "database_unavailable", path)
		require.Equal(t, http.StatusServiceUnavailable, response.StatusCode, path)
	}
	require.NoError(t, ch.PublishWithContext(t.Context(), "", "orders", false, false, rabbit.Publishing{}))
	require.Regexp(t, "^The database is read-only.*Nothing was stored", (<-blocked).Reason)
}
