package system

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// authority signs certificates of a test.
type authority struct {
	t    *testing.T
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	a := &authority{t: t, dir: t.TempDir()}
	a.sign("ca", 1, nil)
	return a
}

func (a *authority) path(name string) string { return filepath.Join(a.dir, name) }

// sign writes name.crt and name.key. The first certificate is that of the authority.
func (a *authority) sign(name string, serial int64, change func(*x509.Certificate)) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(a.t, err)
	cert := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		BasicConstraintsValid: true, IsCA: a.cert == nil,
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if change != nil {
		change(cert)
	}
	if a.cert == nil {
		a.cert, a.key = cert, key
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, a.cert, &key.PublicKey, a.key)
	require.NoError(a.t, err)
	if cert == a.cert {
		a.cert, err = x509.ParseCertificate(der)
		require.NoError(a.t, err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(a.t, err)
	clitest.WriteFile(a.t, a.path(name+".key"), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	clitest.WriteFile(a.t, a.path(name+".crt"), string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
}

func forLoopback(c *x509.Certificate) { c.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)} }

// HTTPS with users that log in by their certificates, over WebSockets too. A new certificate of the broker is in
// use at once.
func TestTLS(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	a.sign("broker", 2, forLoopback)
	a.sign("shop", 3, nil)
	a.sign("web", 4, func(c *x509.Certificate) { c.Subject.CommonName = "ann@leat.example" })
	a.sign("stranger", 5, nil)
	_, database := dbtest.NewURL(t)
	broker := startProcess(t, "serve", "--listen", "127.0.0.1:0", "--database-url", database,
		"--tls-cert", a.path("broker.crt"), "--tls-key", a.path("broker.key"), "--tls-client-ca", a.path("ca.crt"))
	require.Eventually(t, func() bool { return broker.Line("leat is serving") != nil || broker.Ended() }, timeout, 10*time.Millisecond)
	url := broker.Line("leat is serving")["url"].(string)
	require.True(t, strings.HasPrefix(url, "https://"), url)

	trust := []string{"LEAT_URL=" + url, "LEAT_CA_FILE=" + a.path("ca.crt")}
	as := func(name string) []string {
		return append(trust[:2:2], "LEAT_CLIENT_CERT="+a.path(name+".crt"), "LEAT_CLIENT_KEY="+a.path(name+".key"))
	}
	run := func(variables []string, args ...string) string {
		t.Helper()
		out, code := runWith(t, variables, args...)
		require.Equal(t, exitOK, code, out)
		return strings.TrimSpace(out)
	}
	out, code := runWith(t, trust[:1], "status")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, "certificate")

	admin := slices.Concat(trust[:2], []string{"LEAT_TOKEN=" + run(trust, "user", "create", "root", "--role", "admin", "--token")})
	run(admin, "user", "create", "shop", "--allow", "configure,publish,consume:#")
	run(admin, "user", "create", "ann@leat.example", "--role", "auditor")
	run(as("shop"), "channel", "declare", "q")
	run(as("shop"), "publish", "q", "4711")
	require.Contains(t, run(as("shop"), "consume", "q", "--count", "1"), "4711")
	require.Contains(t, run(as("web"), "user", "show"), "ann@leat.example")
	require.Contains(t, run(append(as("shop"), admin[2]), "user", "show"), "root", "a token comes before the certificate")
	out, code = runWith(t, as("stranger"), "user", "show")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, "unauthenticated")

	roots := x509.NewCertPool()
	roots.AddCert(a.cert)
	serial := func() int64 {
		secure, err := tls.Dial("tcp", strings.TrimPrefix(url, "https://"), &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12})
		require.NoError(t, err)
		defer secure.Close()
		return secure.ConnectionState().PeerCertificates[0].SerialNumber.Int64()
	}
	require.EqualValues(t, 2, serial())
	clitest.WriteFile(t, a.path("broker.crt"), "broken")
	require.EqualValues(t, 2, serial(), "the old certificate stays")
	times := map[string]time.Time{}
	for _, file := range []string{"broker.crt", "broker.key"} {
		info, err := os.Stat(a.path(file))
		require.NoError(t, err)
		times[file] = info.ModTime()
	}
	a.sign("broker", 6, forLoopback)
	for file, at := range times { // keep the modification times, as if both writes fell into one clock tick
		require.NoError(t, os.Chtimes(a.path(file), at, at))
	}
	require.EqualValues(t, 6, serial())
}

// The broker serves a Unix socket, also after a broker that was killed has left one.
func TestUnixSocket(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	socket := filepath.Join(dbtest.Folder(t), "leat.sock")
	args := []string{"--listen", "unix:" + socket, "--database-url", database}
	broker := serveProcess(t, args...)
	require.Equal(t, "unix:"+socket, broker.URL)
	broker.Leat("channel", "declare", "q")
	broker.Leat("publish", "q", "4711")
	require.Contains(t, broker.Leat("consume", "q", "--count", "1"), "4711")
	second := startProcess(t, append([]string{"serve"}, args...)...)
	require.Equal(t, exitFailed, second.Wait())
	require.Contains(t, second.Log(), "another program uses the address")
	broker.Stop(syscall.SIGKILL)
	require.FileExists(t, socket)
	again := serveProcess(t, args...)
	again.Leat("status")
	again.Stop(syscall.SIGTERM)
	_, err := os.Stat(socket)
	require.ErrorIs(t, err, os.ErrNotExist)
}

// leat ready fails without a broker, and can wait for one.
func TestReady(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	address := "unix:" + filepath.Join(dbtest.Folder(t), "leat.sock")
	require.Equal(t, exitFailed, command(t.Context(), "", "ready", "--url", address).Code)
	ended := make(chan clitest.Result, 1)
	go func() { ended <- command(t.Context(), "", "ready", "--url", address, "--wait", timeout.String()) }()
	serveProcess(t, "--listen", address, "--database-url", database)
	require.Equal(t, exitOK, (<-ended).Code)
}
