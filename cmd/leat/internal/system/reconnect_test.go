package system

import (
	"context"
	"crypto/sha256"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/client"
	"leat/commands"
	"leat/migrations/dbtest"
)

// A thousand clients, each with its own token, are back soon after the broker was killed. The test is not parallel,
// because it would slow down others by seconds.
func TestThousandClientsReconnect(t *testing.T) {
	const clients = 1000
	pool, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	open, err := client.New(broker.URL, client.Options{})
	require.NoError(t, err)
	defer open.Close()
	ann, err := open.CreateUser(t.Context(), api.UserSpec{Name: "ann", Role: "admin", Token: true})
	require.NoError(t, err)
	admin, err := client.New(broker.URL, client.Options{Token: ann.Token})
	require.NoError(t, err)
	defer admin.Close()
	_, err = admin.DeclareChannel(t.Context(), "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)

	tokens, ids, digests := make([]string, clients), make([]string, clients), make([][]byte, clients)
	for i := range clients {
		secret := commands.NewSecret()
		digest := sha256.Sum256([]byte(strings.Split(secret.Reveal(), "_")[2]))
		tokens[i], ids[i], digests[i] = secret.Reveal(), secret.ID, digest[:]
	}
	_, err = pool.Exec(t.Context(), `
		select leat_core.create_token(id, 'ann', secret, '', null, 'test') from unnest($1::text[], $2::bytea[]) t (id, secret)`, ids, digests)
	require.NoError(t, err)
	_, err = pool.Exec(t.Context(), `update leat.access set version = gen_random_uuid()`)
	require.NoError(t, err)

	ctx, stop := context.WithCancel(t.Context())
	var subscribers errgroup.Group
	var got atomic.Int64
	for _, token := range tokens {
		subscribers.Go(func() error {
			c, err := client.New(broker.URL, client.Options{Token: token})
			if err != nil {
				return err
			}
			defer c.Close()
			return c.Subscribe(ctx, "s", client.SubscribeConfig{From: "earliest"}, func(context.Context, client.Message) error {
				got.Add(1)
				return nil
			})
		})
	}
	publish := func() {
		_, err := admin.Publish(t.Context(), "s", api.Message{Payload: []byte("1")})
		require.NoError(t, err)
	}
	publish()
	require.Eventually(t, func() bool { return got.Load() == clients }, timeout, 10*time.Millisecond)
	broker.Stop(syscall.SIGKILL)
	began := time.Now()
	serveProcess(t, "--database-url", database, "--listen", strings.TrimPrefix(broker.URL, "http://"))
	t.Logf("the broker serves after %v", time.Since(began))
	publish()
	require.Eventually(t, func() bool { return got.Load() == 2*clients }, timeout, 10*time.Millisecond)
	t.Logf("all clients are back after %v", time.Since(began))
	stop()
	require.NoError(t, subscribers.Wait())
}

// The broker is killed and started again. The tail continues, and reports the interruption.
func TestTailReconnects(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "prices", "--kind", "stream")
	tailing := broker.Go("tail", "prices", "--from", "earliest")
	broker.Leat("publish", "prices", "0")
	require.Eventually(t, func() bool { return strings.HasPrefix(tailing.Output(), "0 ") }, timeout, time.Millisecond)

	broker.Stop(syscall.SIGKILL)
	require.Eventually(t, func() bool { return strings.Contains(tailing.Log(), "connecting again") }, timeout, time.Millisecond)
	again := serveProcess(t, "--database-url", database, "--listen", strings.TrimPrefix(broker.URL, "http://"))
	again.Leat("publish", "prices", "1")
	require.Eventually(t, func() bool { return strings.Contains(tailing.Output(), "\n1 ") }, timeout, time.Millisecond)
	require.Contains(t, tailing.Log(), "connected again, at offset 1")
	require.Equal(t, exitInterrupted, tailing.Interrupt())
	require.Equal(t, 2, strings.Count(tailing.Output(), "\n"))
}

// leat log --follow prints each event once, in every format, across a stop and a crash of the broker.
func TestLogReconnects(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	followers := map[string]*process{}
	for _, format := range []string{"--output=json", "--output=table", "--output=csv", "--field=kind"} {
		followers[format] = broker.Go("log", "--follow", "--kind", "published", format)
	}
	publish := func(total int) {
		broker.Leat("publish", "orders", "1")
		for format, follower := range followers {
			require.Eventually(t, func() bool { return follower.Ended() || strings.Count(follower.Output(), "published") >= total }, timeout, time.Millisecond)
			require.Equal(t, total, strings.Count(follower.Output(), "published"), "%s: %s", format, follower.Log())
		}
	}
	publish(1)
	for i, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		broker.Stop(signal)
		broker = serveProcess(t, "--database-url", database, "--listen", strings.TrimPrefix(broker.URL, "http://"))
		publish(2 + i)
	}
	for format, follower := range followers {
		require.Equal(t, exitInterrupted, follower.Interrupt(), format)
		require.Equal(t, 2, strings.Count(follower.Log(), "connected again"), format)
	}
}

// A crash of the broker takes back the message that consume --no-ack holds, which must not count as a further one.
func TestConsumeWithoutAckReconnects(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	broker.Leat("publish", "orders", "1")
	consuming := broker.Go("consume", "orders", "--no-ack", "--count", "2")
	require.Eventually(t, func() bool { return consuming.Output() != "" }, timeout, time.Millisecond)

	broker.Stop(syscall.SIGKILL)
	again := serveProcess(t, "--database-url", database, "--listen", strings.TrimPrefix(broker.URL, "http://"))
	again.Leat("publish", "orders", "2")
	require.Equal(t, exitOK, consuming.Wait())
	require.Equal(t, 2, strings.Count(consuming.Output(), "\n"))
}
