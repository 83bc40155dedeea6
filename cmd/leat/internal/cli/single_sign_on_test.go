package cli

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/access/issuertest"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// A client authenticates with a short-lived token file, as in Kubernetes. It keeps working if the file is rotated in
// time.
func TestTokenFileIsReplaced_Long(t *testing.T) {
	t.Parallel()
	issuer := issuertest.New()
	defer issuer.Close()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--oidc-issuer", issuer.URL, "--oidc-name", "email")
	admin, file := filepath.Join(t.TempDir(), "admin"), filepath.Join(t.TempDir(), "token")
	clitest.WriteFile(t, admin, broker.Leat("user", "create", "root", "--role", "admin", "--token"))
	broker.Leat("user", "create", "billing", "--allow", "consume:#", "--claim", "sub=system:serviceaccount:shop:billing", "--claim", "groups=billing", "--token-file", admin)
	require.Contains(t, broker.Leat("user", "list", "--token-file", admin), "groups=billing")
	broker.Leat("channel", "declare", "q", "--token-file", admin)

	pod := issuertest.Claims{"sub": "system:serviceaccount:shop:billing"}
	clitest.WriteFile(t, file, issuer.Token(pod)+"\n")
	require.Contains(t, broker.Leat("user", "show", "--token-file", file), "oidc:system:serviceaccount:shop:billing")
	pod["exp"] = time.Now().Add(-26 * time.Second).Unix() // expires soon, given the tolerated clock skew of 30 s
	clitest.WriteFile(t, file, issuer.Token(pod))
	program, err := client.New(broker.URL, client.Options{TokenFile: file})
	require.NoError(t, err)
	defer program.Close()
	connected, ended := make(chan struct{}, 9), make(chan error, 1)
	go func() {
		defer close(connected)
		ended <- program.Consume(t.Context(), "q", client.ConsumeConfig{OnConsuming: func(api.ConsumingFrame) { connected <- struct{}{} }},
			func(context.Context, api.Delivery) error { return client.ErrStop })
	}()
	<-connected
	delete(pod, "exp")
	clitest.WriteFile(t, file, issuer.Token(pod))
	<-connected
	broker.Leat("publish", "q", "4711", "--token-file", admin)
	require.NoError(t, <-ended)

	broker.Leat("user", "alter", "billing", "--claim", "", "--token-file", admin)
	require.Contains(t, broker.Exits(exitFailed, "", "user", "show", "--token-file", file).Errs, "forbidden")
}
