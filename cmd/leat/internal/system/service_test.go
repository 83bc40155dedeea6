package system

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// service runs Leat's systemd unit the way systemd would, but without switching users or sandboxing.
type service struct {
	t        *testing.T
	prepare  string // the command line of ExecStartPre
	command  []string
	env      []string
	notified *net.UnixConn
	broker   *process
}

// readService parses the systemd unit file, substituting dir for its runtime and state directories, and dir/etc and dir/credentials
// for /etc/leat and its credentials. The given settings stand in for its EnvironmentFile.
func readService(t *testing.T, dir string, settings ...string) *service {
	t.Helper()
	text, err := os.ReadFile("../../../../docs/systemd/leat.service")
	require.NoError(t, err)
	unit := map[string][]string{}
	for _, line := range regexp.MustCompile(`(?m)^(\w+)=(.*)$`).FindAllStringSubmatch(string(text), -1) {
		unit[line[1]] = append(unit[line[1]], strings.NewReplacer("%d", dir+"/credentials", "/etc/leat", dir+"/etc", "%t/leat", dir, "%S/leat", dir).Replace(line[2]))
	}
	require.Equal(t, []string{"notify"}, unit["Type"])
	address := filepath.Join(dir, "notify")
	notified, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: address, Net: "unixgram"})
	require.NoError(t, err)
	t.Cleanup(func() { _ = notified.Close() })
	return &service{
		t: t, prepare: unit["ExecStartPre"][0], command: strings.Fields(unit["ExecStart"][0]), notified: notified,
		env: append(append(unit["Environment"], "NOTIFY_SOCKET="+address), settings...),
	}
}

// start returns when the broker has said that it serves.
func (s *service) start() {
	clitest.RunIn(s.t, ".", "sh", "-c", s.prepare)
	s.broker = clitest.Start(s.t, clitest.Program(s.t), s.env, s.command[1:]...)
	require.NoError(s.t, s.notified.SetReadDeadline(time.Now().Add(timeout)))
	message := make([]byte, 100)
	n, err := s.notified.Read(message)
	require.NoError(s.t, err, s.broker.Log())
	require.Equal(s.t, "READY=1", string(message[:n]))
}

// The systemd unit starts a broker, which reads the database password from a credential, or from the pgpass file itself
// if it may. Then it follows a new password. A restart loses no messages, provided that the application retries failed
// publishes.
func TestService(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	server := dbtest.Cluster(t, nil)
	database, err := url.Parse(server.TCPURL())
	require.NoError(t, err)
	password, _ := database.User.Password()
	database.User = url.User(database.User.Username())
	writePassword := func(folder, password string) {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, folder), 0o700))
		clitest.WriteFile(t, filepath.Join(dir, folder, "pgpass"), fmt.Sprintf("%s:%s:*:*:%s\n", database.Hostname(), database.Port(), password))
	}
	writePassword("credentials", password)
	address := "unix:" + filepath.Join(dir, "leat.sock")
	service := readService(t, dir, "LEAT_DATABASE_URL="+database.String(), "LEAT_LISTEN="+address, "LEAT_DATA="+filepath.Join(dir, "data"))
	service.start()

	anonymous, err := client.New(address, client.Options{})
	require.NoError(t, err)
	defer anonymous.Close()
	_, err = anonymous.Status(t.Context())
	require.ErrorContains(t, err, "needs credentials")

	broker, err := client.New(address, client.Options{TokenFile: filepath.Join(dir, "data", "admin.token")})
	require.NoError(t, err)
	defer broker.Close()
	_, err = broker.DeclareChannel(t.Context(), "orders", api.ChannelSpec{})
	require.NoError(t, err)
	const messages = 500
	published := make(chan int)
	go func() {
		defer close(published)
		for i := range messages {
			m := api.Message{Payload: []byte("1"), DedupID: fmt.Sprint(i)}
			for {
				if _, err := broker.Publish(t.Context(), "orders", m); err == nil || t.Context().Err() != nil {
					break
				}
				pauseFor(t.Context(), 10*time.Millisecond)
			}
			published <- i
		}
	}()
	for range 100 {
		<-published
	}

	require.Equal(t, exitOK, service.broker.Stop(syscall.SIGTERM)) // what systemctl restart does
	writePassword("etc", password)
	service.start()
	writePassword("etc", "rotated")
	clitest.InDatabase(t, server.URL(), `alter role leat password 'rotated'`)
	clitest.InDatabase(t, server.URL(), `select count(pg_terminate_backend(pid)) from pg_stat_activity where client_addr is not null`)
	for range published { // wait until all messages are published
	}
	service.broker.AwaitLine("new connections use the changed credentials of the database")
	orders, err := broker.Channel(t.Context(), "orders")
	require.NoError(t, err)
	require.EqualValues(t, messages, orders.Counts.Ready)
}

// systemd accepts the whole unit file, and its security analysis does not rate the service as exposed.
func TestUnitIsHardened(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		dbtest.Missing(t, "there is no systemd")
	}
	text, err := os.ReadFile("../../../../docs/systemd/leat.service")
	require.NoError(t, err)
	require.Contains(t, string(text), "\nSystemCallErrorNumber=EPERM\n", "or the filter kills a PostgreSQL that loads libnuma")
	unit := filepath.Join(t.TempDir(), "leat.service")
	clitest.WriteFile(t, unit, strings.Replace(string(text), "/usr/local/bin/leat", clitest.Program(t), 1)) // the unit's program must exist
	require.Empty(t, clitest.RunIn(t, ".", "systemd-analyze", "verify", "--man=no", unit))
	clitest.RunIn(t, ".", "systemd-analyze", "security", "--offline=yes", "--threshold=15", unit)
}
