package pgsession_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

// Every kind of connection follows a password in every kind of file, and outlasts each state of the file in between.
func TestCredentialsRotate_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, nil)
	admin := open(t, server.URL()+"&connect_timeout=60")
	address, err := url.Parse(server.TCPURL())
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "secret")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	execute(t, admin, "create role team login replication")
	for source, content := range map[string]string{
		"file:" + file: "postgres://team:%s@" + address.Host + "/leat",
		"postgres://team@" + address.Host + "/leat?passfile=" + file: "*:*:*:team:%s",
		"service=leat servicefile=" + file:                           "[leat]\nhost=127.0.0.1\nport=" + address.Port() + "\ndbname=leat\nuser=team\npassword=%s",
	} {
		execute(t, admin, "alter role team password 'spring'")
		write(fmt.Sprintf(content, "spring"))
		config, err := pgsession.Parse(source)
		require.NoError(t, err)
		config.Pool.ConnConfig.ConnectTimeout = time.Minute // a trial connection that timed out would keep the old password
		pool, err := pgxpool.NewWithConfig(t.Context(), config.Pool)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		connects := func(when string) {
			replication, err := pgconn.ConnectConfig(t.Context(), config.Replication("tail"))
			require.NoError(t, err, "%s: %s", source, when)
			require.NoError(t, replication.Close(t.Context()))
			single, err := config.Connect(t.Context(), "single")
			require.NoError(t, err, "%s: %s", source, when)
			require.NoError(t, single.Close(t.Context()))
			pool.Reset()
			require.Equal(t, "leat", text(t, pool, "select current_database()::text"), "%s: %s", source, when)
		}
		next := fmt.Sprintf(content, "summer")
		write(next)
		connects("the server does not know the new password yet")
		execute(t, admin, "alter role team password 'summer'")
		connects("the password has changed")
		write(next[:len(next)-2])
		connects("the file is half written")
		write("")
		connects("the file is empty")
		require.NoError(t, os.Remove(file))
		connects("the file is missing")
	}
}

// A protection that the environment asks for is given or refused, like one in the URL.
func TestLibpqVariables(t *testing.T) {
	const database = "postgres://db/shop?sslmode=require"
	t.Setenv("PGSSLMINPROTOCOLVERSION", "TLSv1.3")
	config, err := pgsession.Parse(database)
	require.NoError(t, err)
	require.EqualValues(t, tls.VersionTLS13, config.Pool.ConnConfig.TLSConfig.MinVersion)

	t.Setenv("PGSSLCRL", "revoked.pem")
	_, err = pgsession.Parse(database)
	require.ErrorContains(t, err, "the environment variable PGSSLCRL is not supported")
	_, err = pgsession.Parse(database + "&sslcrl=")
	require.NoError(t, err, "the URL overrides the environment")
}

func TestLibpqParameters(t *testing.T) {
	t.Parallel()
	database := dbtest.URL(dbtest.NewEmpty(t))
	open(t, database+"&keepalives=1&keepalives_idle=30&keepalives_interval=10&keepalives_count=5&tcp_user_timeout=9000&gssencmode=disable"+
		"&fallback_application_name=x&sslcompression=0&gsslib=gssapi&gssdelegation=0&sslkeylogfile=&load_balance_hosts=random&sslcrl="+
		"&ssl_min_protocol_version=TLSv1.2&ssl_max_protocol_version=TLSv1.3&requiressl=0&hostaddr=&client_encoding=auto")
	for _, refused := range []string{
		"gssencmode=require", "sslcrl=s3cr3t", "sslcrldir=s3cr3t", "requirepeer=s3cr3t", "requiressl=1", "oauth_client_secret=s3cr3t", "scram_client_key=s3cr3t",
		"keepalives=s3cr3t", "ssl_min_protocol_version=s3cr3t", "load_balance_hosts=s3cr3t", "hostaddr=s3cr3t", "hostaddr=127.0.0.1,127.0.0.2",
	} {
		_, err := pgsession.Parse("postgres://db/shop?" + refused)
		name, _, _ := strings.Cut(refused, "=")
		require.ErrorContains(t, err, name)
		require.NotContains(t, err.Error(), "s3cr3t")
	}

	config, err := pgsession.Parse("postgres://a,b/shop?hostaddr=127.0.0.1,127.0.0.2&sslmode=verify-full&ssl_min_protocol_version=TLSv1.3")
	require.NoError(t, err)
	second := config.Pool.ConnConfig.Fallbacks[0].TLSConfig
	require.Equal(t, "b", second.ServerName)
	require.EqualValues(t, tls.VersionTLS13, second.MinVersion)
	addresses, err := config.Pool.ConnConfig.LookupFunc(t.Context(), "b")
	require.NoError(t, err)
	require.Equal(t, []string{"127.0.0.2"}, addresses)
	for _, url := range []string{"hostaddr=127.0.0.2 dbname=shop", "postgres:///shop?hostaddr=127.0.0.2"} {
		config, err = pgsession.Parse(url)
		require.NoError(t, err)
		require.Equal(t, "127.0.0.2", config.Pool.ConnConfig.Host)
	}
}

// Anyone can get a certificate from a public authority. So without a root certificate, verify-ca has to check the host's name.
func TestVerifyCAWithoutRootCertificate(t *testing.T) {
	t.Parallel()
	other := httptest.NewTLSServer(nil)
	defer other.Close()
	config, err := pgsession.Parse("postgres://db.invalid/shop?sslmode=verify-ca&sslrootcert=")
	require.NoError(t, err)
	err = config.Pool.ConnConfig.TLSConfig.VerifyPeerCertificate([][]byte{other.Certificate().Raw}, nil)
	require.ErrorAs(t, err, new(x509.HostnameError))
}
