package amqp_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

// More users than an address may have wrong passwords log in at once, over AMQP, HTTP and the management API.
func TestManyLoginsAtOnce_Long(t *testing.T) {
	t.Parallel()
	const users, password = 24, "a-long-password"
	_, database := dbtest.BorrowURL(t)
	listener := servertest.Listen(t)
	web := strings.TrimPrefix(servertest.Start(t, server.Config{AMQPListener: listener, DatabaseURL: database}).URL, "http://")
	admin := must(client.New("http://user0:"+password+"@"+web, client.Options{}))
	t.Cleanup(admin.Close)
	for n := range users {
		_, err := admin.CreateUser(t.Context(), api.UserSpec{Name: fmt.Sprint("user", n), Role: "admin", Password: password})
		require.NoError(t, err)
	}
	overHTTP := func(path string) func(string) error {
		return func(login string) error {
			response, err := http.Get("http://" + login + "@" + web + path)
			if err != nil {
				return err
			}
			defer response.Body.Close()
			if response.StatusCode != http.StatusOK {
				return fmt.Errorf("%s: %s", path, response.Status)
			}
			return nil
		}
	}
	overAMQP := func(login string) error {
		conn, err := rabbit.Dial("amqp://" + login + "@" + listener.Addr().String())
		if err != nil {
			return err
		}
		return conn.Close()
	}
	transports := []func(string) error{overAMQP, overHTTP("/v1/session"), overHTTP("/api/whoami")}
	var logins errgroup.Group
	for n := range users {
		logins.Go(func() error { return transports[n%len(transports)](fmt.Sprint("user", n, ":", password)) })
	}
	require.NoError(t, logins.Wait())
}

// A login that waits is dropped when its client hangs up, and is not taken for a wrong password.
func TestWaitingLoginLeaves(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	_, err := b.CreateUser(t.Context(), api.UserSpec{Name: "admin", Role: "admin", Password: "a long password"})
	require.NoError(t, err)
	tx := must(pool.Begin(t.Context()))
	defer func() { _ = tx.Rollback(context.WithoutCancel(t.Context())) }()
	_, err = tx.Exec(t.Context(), `lock table leat.access`) // holds up the ten logins that are admitted
	require.NoError(t, err)

	replies := make(chan string, 11)
	for n := range cap(replies) {
		login := &codec.ConnectionStartOK{Mechanism: "PLAIN", Response: codec.Long(fmt.Sprint("\x00admin\x00guess", n))}
		conn := raw(t, b, must(codec.AppendMethod([]byte("AMQP\x00\x00\x09\x01"), 0, login)))
		require.NoError(t, conn.(*net.TCPConn).CloseWrite())
		go func() {
			reply, _ := io.ReadAll(conn) // an error shows as an incomplete reply
			replies <- string(reply)
		}()
	}
	require.Contains(t, <-replies, "CONNECTION_FORCED")
	require.NoError(t, tx.Rollback(t.Context()))
	for range 10 {
		require.Contains(t, <-replies, "ACCESS_REFUSED")
	}
}

// Services that retry a stale password, or an unknown name, lock nobody out, whatever their transport.
func TestStalePasswordsLockNobodyOut_Long(t *testing.T) {
	t.Parallel()
	listener := servertest.Listen(t)
	web := servertest.Start(t, server.Config{AMQPListener: listener}).URL
	anonymous := must(client.New(web, client.Options{}))
	t.Cleanup(anonymous.Close)
	_, err := anonymous.CreateUser(t.Context(), api.UserSpec{Name: "ann", Role: "admin", Password: "new-password"})
	require.NoError(t, err)
	status := func(method, path, name, password string) int {
		request := must(http.NewRequest(method, web+path, nil))
		request.SetBasicAuth(name, password)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		return response.StatusCode
	}
	for _, name := range []string{"ann", "nobody"} {
		for range 5 {
			_, err := rabbit.Dial("amqp://" + name + ":old-password@" + listener.Addr().String())
			require.ErrorContains(t, err, "The name or the password is wrong.")
			require.Equal(t, http.StatusUnauthorized, status(http.MethodGet, "/v1/channels", name, "old-password"))
			require.Equal(t, http.StatusUnauthorized, status(http.MethodPost, "/v1/session", name, "old-password"))
			require.Equal(t, http.StatusUnauthorized, status(http.MethodGet, "/api/whoami", name, "old-password"))
		}
	}
	require.Equal(t, http.StatusOK, status(http.MethodGet, "/v1/channels", "ann", "new-password"))
}
