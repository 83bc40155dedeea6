//go:build unix

package system

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// onHosts is a round of make torture STACK=hosts.
//
//	clients ─────┐          ┌─ broker-0
//	application ─┴─ router ─┼─ broker-1
//	                        └─ postgres
//
// No proxy lies between them, so only their own timeouts and those of TCP tell them that a peer is gone. The checks and the SQL
// publishers of the load use PostgreSQL's Unix socket. torture_recovery_test.go measures how work resumes.
type onHosts struct {
	*torture
	network               *network
	database, application host
	servers               []*brokerHost
	programs              string // the folder of PostgreSQL's programs
	folder                string // for the archive and the token
}

// brokerHost is a host with a broker.
type brokerHost struct {
	host
	process *process // nil after a fault has killed it
}

// hostFault drops packets around the broker that the probes use. It lasts until work has resumed. do returns the address of the
// host that has lost PostgreSQL, if there is one.
type hostFault struct {
	name string
	do   func(h *onHosts, broker *brokerHost, p *probes) (lost string)
}

// A short round has only the first shortHostFaults of these.
var hostFaults = []hostFault{
	{"A broker's host vanishes", func(h *onHosts, broker *brokerHost, _ *probes) string {
		resume := h.stallSlotCreation(broker)
		h.network.partition(broker.address, subnet)
		resume()
		broker.process.Stop(syscall.SIGKILL)
		broker.process = nil
		return broker.address
	}},
	{"Packets from a broker to PostgreSQL are lost", func(h *onHosts, broker *brokerHost, _ *probes) string {
		h.network.drop(broker.address, h.database.address)
		return broker.address
	}},
	{"Packets from a broker to its clients are lost", func(h *onHosts, broker *brokerHost, _ *probes) string {
		h.network.drop(broker.address, h.network.own.address)
		return ""
	}},
	{"Packets from PostgreSQL to a broker are lost", func(h *onHosts, broker *brokerHost, _ *probes) string {
		h.network.drop(h.database.address, broker.address)
		return broker.address
	}},
	{"Packets from clients to their broker are lost", func(h *onHosts, broker *brokerHost, _ *probes) string {
		h.network.drop(h.network.own.address, broker.address)
		return ""
	}},
	{"A broker is cut off from PostgreSQL", func(h *onHosts, broker *brokerHost, _ *probes) string {
		h.network.partition(broker.address, h.database.address)
		return broker.address
	}},
	{"A broker is cut off from its clients", func(h *onHosts, broker *brokerHost, _ *probes) string {
		h.network.partition(broker.address, h.network.own.address)
		return ""
	}},
	{"PostgreSQL returns after 25 s of silence", func(h *onHosts, _ *brokerHost, _ *probes) string {
		h.network.partition(h.database.address, subnet)
		pauseFor(h.Context(), 25*time.Second)
		h.network.heal()
		return ""
	}},
	{"An application vanishes after `leat.publish`", func(h *onHosts, _ *brokerHost, p *probes) string {
		h.abandonPublish(p.stream)
		return h.application.address
	}},
}

const shortHostFaults = 3

// hostsRoundWithin replaces roundWithin, because each fault lasts a minute or more.
const hostsRoundWithin = 45 * time.Minute

// tortureHosts runs one round.
func tortureHosts(t *testing.T, seed uint64) {
	t.Helper()
	h := &onHosts{network: newNetwork(t), folder: t.TempDir()}
	h.database = h.network.addHost("postgres")
	h.application = h.network.addHost("application")
	h.torture = connectTorture(t, seed, h.startPostgres(t))
	h.pace = 15
	for i := range 2 {
		h.addBroker(h.network.addHost(fmt.Sprint("broker-", i)))
	}
	h.ready()
	h.declare()

	h.run(h.breakNetwork)
	(&copies{torture: h.torture, archive: h.archive()}).checkArchive()
}

// startPostgres starts a server with the default TCP settings, and returns the URL of its Unix socket.
func (h *onHosts) startPostgres(t *testing.T) string {
	t.Helper()
	require.NoError(t, dbtest.NewEmpty(t).QueryRow(t.Context(), `select setting from pg_config where name = 'BINDIR'`).Scan(&h.programs))
	data := dbtest.Folder(t)
	unprivileged := func(program string, args ...string) []string {
		return append([]string{"setpriv", "--reuid=nobody", filepath.Join(h.programs, program), "-D", data}, args...)
	}
	h.network.run("", "chown", "nobody", data)
	h.network.run("", unprivileged("initdb", "--username=leat", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync")...)
	rules := fmt.Sprintf("local all all trust\nhost all,replication all %s trust\n", subnet)
	require.NoError(t, os.WriteFile(filepath.Join(data, "pg_hba.conf"), []byte(rules), 0o600))

	server := startOn(t, h.database, unprivileged("postgres", "-h", h.database.address, "-k", data,
		"--wal_level=logical", "--max_connections=200", "--shared_buffers=64MB", "--fsync=off", "--jit=off")...)
	t.Cleanup(func() { server.Stop(syscall.SIGQUIT) }) // after SIGTERM, it would wait for sessions that are left over
	url := "postgres://leat@/postgres?host=" + data
	require.Eventually(t, func() bool {
		conn, err := pgx.Connect(t.Context(), url)
		return err == nil && conn.Close(t.Context()) == nil
	}, timeout, 50*time.Millisecond, "PostgreSQL does not start")
	return url
}

func startOn(t *testing.T, h host, command ...string) *process {
	t.Helper()
	command = h.command(command...)
	return clitest.Start(t, command[0], clitest.Environ(), command[1:]...)
}

func (h *onHosts) databaseURL() string {
	return fmt.Sprintf("postgres://leat@%s/postgres?sslmode=disable", h.database.address)
}

func (h *onHosts) archive() string { return filepath.Join(h.folder, "archive") }

func (h *onHosts) tokenFile() string { return filepath.Join(h.folder, "admin.token") }

// addBroker starts a broker, and gives the load a client for it. The first broker creates the administrator.
func (h *onHosts) addBroker(on host) {
	broker := &brokerHost{host: on}
	h.startBroker(broker)
	h.token = strings.TrimSpace(clitest.ReadFile(h, h.tokenFile()))
	h.servers = append(h.servers, broker)
	h.brokers = append(h.brokers, &node{amqpURL: fmt.Sprintf("amqp://admin:%s@%s:5672", h.token, on.address)})
	h.clients = append(h.clients, h.newClient(on.address))
}

func (h *onHosts) startBroker(broker *brokerHost) {
	broker.process = startOn(h.T, broker.host, clitest.Program(h), "serve", "--listen", broker.address+":8080", "--amqp", broker.address+":5672",
		"--database-url", h.databaseURL(), "--token-file", h.tokenFile(), "--seal", "500ms", "--archive", h.archive(), "--archive-interval", "3s")
	broker.process.AwaitLine("clients of RabbitMQ are welcome")
}

func (h *onHosts) newClient(address string) *client.Client {
	c, err := client.New("http://"+address+":8080", client.Options{Token: h.token})
	require.NoError(h, err)
	h.Cleanup(c.Close)
	return c
}

// breakNetwork injects each fault once, in random order.
func (h *onHosts) breakNetwork() {
	h.Helper()
	faults := slices.Clone(hostFaults)
	if *tortureTime == 0 {
		faults = faults[:shortHostFaults]
	}
	r := h.random("hosts")
	r.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	for i, f := range faults {
		chosen := r.IntN(2)
		h.awaitTraffic()
		h.inject(f.name, func() { h.survive(f, fmt.Sprint("probe-", i), h.servers[chosen], h.servers[1-chosen]) })
	}
	// A request that its client has given up may still arrive with a retransmission. The checks need a log that has stopped changing.
	require.Eventually(h, func() bool { return !h.network.retransmits(h.network.own) }, 3*timeout, time.Second, "the clients keep retransmitting")
}

// survive requires that work resumes during a fault, and that the broker serves again afterwards.
func (h *onHosts) survive(f hostFault, probeName string, broker, other *brokerHost) {
	h.Helper()
	h.network.serveAt(broker.host)
	p := h.startProbes(probeName)
	defer p.stop()

	lost := f.do(h, broker, p)
	// The fault has hit the erasures that are under way. New ones would keep the archiver busy, and its time would measure their cost.
	h.erasuresPaused.Store(true)
	h.network.serveAt(other.host)
	p.awaitRecovery(f.name, lost)
	h.erasuresPaused.Store(false)

	h.network.heal()
	require.True(h, h.network.hasDropped(), "%s: the fault has dropped no packet", f.name)
	if broker.process == nil {
		h.startBroker(broker)
	}
	for _, each := range h.servers {
		require.False(h, each.process.Ended(), "%s: %s has ended:\n%s", f.name, each.name, each.process.Log())
	}
	h.ready()
	if _, ended := h.await(time.Now(), h.noSessionIsLeft("")); !ended {
		h.violation(0, "%s: PostgreSQL keeps sessions that their client has closed", f.name)
	}
}

// stallSlotCreation makes a broker create a new replication slot, which waits for an open transaction until resume is called.
// PostgreSQL then sends a response on a connection that wal_sender_timeout does not cover yet.
func (h *onHosts) stallSlotCreation(broker *brokerHost) (resume func()) {
	h.Helper()
	tx, err := h.pool.Begin(h.Context())
	require.NoError(h, err)
	h.Cleanup(func() { _ = tx.Rollback(h.Context()) }) // after a failure, the pool would wait for it
	_, err = tx.Exec(h.Context(), `set local idle_in_transaction_session_timeout = 0; select pg_current_xact_id()`)
	require.NoError(h, err)
	const walSenders = `from pg_stat_activity where backend_type = 'walsender' and client_addr = $1`
	_, err = h.pool.Exec(h.Context(), `select pg_terminate_backend(pid, 5000) `+walSenders, broker.address)
	require.NoError(h, err)
	if _, waits := h.await(time.Now(), h.holds(`exists (select `+walSenders+` and wait_event = 'transactionid')`, broker.address)); !waits {
		h.violation(0, "%s creates no new replication slot", broker.name)
	}
	return func() { require.NoError(h, tx.Rollback(h.Context())) }
}

// applicationKeepAlives are the server settings of the manual's production checklist. Only the application's session gets them,
// because the brokers have to do without.
const applicationKeepAlives = "-c tcp_keepalives_idle=30 -c tcp_keepalives_interval=10 -c tcp_keepalives_count=3 -c tcp_user_timeout=60000"

// abandonPublish publishes in a transaction, whose host then vanishes.
func (h *onHosts) abandonPublish(channel string) {
	h.Helper()
	command := h.application.command(filepath.Join(h.programs, "psql"), "--no-psqlrc", h.databaseURL())
	psql := exec.CommandContext(h.Context(), command[0], command[1:]...)
	psql.Env = append(os.Environ(), "PGOPTIONS="+applicationKeepAlives)
	input, err := psql.StdinPipe()
	require.NoError(h, err)
	require.NoError(h, psql.Start())
	_, err = io.WriteString(input, "begin; select leat.publish('"+channel+"', '1'::bytea);\n")
	require.NoError(h, err)
	_, published := h.await(time.Now(), h.holds(`
		exists (select from pg_stat_activity where client_addr = $1 and state = 'idle in transaction' and backend_xid is not null)`, h.application.address))
	require.True(h, published, "the application does not publish")

	h.network.partition(h.application.address, subnet)
	require.NoError(h, psql.Process.Kill())
	_ = psql.Wait() // it reports the kill
}
