//go:build unix

package system

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	subnet        = "10.77.0.0/24"
	routerAddress = "10.77.0.1"
	// serviceAddress leads to one of the brokers. See network.serveAt.
	serviceAddress = "10.77.0.200"
)

const routerRules = `table ip leat {
	counter dropped {}
	chain faults { type filter hook forward priority 0; }
	chain service { type nat hook prerouting priority -100; }
}`

// network is a router with hosts around it, each in a network namespace. It has no route to anything else.
type network struct {
	t      *testing.T
	router host
	own    host // of the test's process
	hosts  int
}

// host is a network namespace.
type host struct{ name, address string }

// newNetwork connects the namespace of the test's process to a new router.
func newNetwork(t *testing.T) *network {
	t.Helper()
	require.Equal(t, 1, os.Getpid(), "this test changes its network, so it runs only under .ci/isolated: use make torture STACK=hosts")
	n := &network{t: t, router: host{"router", routerAddress}}
	require.Empty(t, n.run("", "ip", "route"), "the test's namespace must have no route out")
	n.addNamespace(n.router.name, "ip", "netns", "add", n.router.name)
	n.runOn(n.router, "1", "tee", "/proc/sys/net/ipv4/ip_forward")
	n.changeRules(routerRules)

	n.addNamespace("clients", "ip", "netns", "attach", "clients", "1")
	n.own = n.connect("clients")
	t.Cleanup(func() { n.run("", "ip", "link", "delete", "eth0") }) // at once, because the next round creates it again
	return n
}

func (n *network) addHost(name string) host {
	n.addNamespace(name, "ip", "netns", "add", name)
	return n.connect(name)
}

func (n *network) addNamespace(name string, command ...string) {
	n.run("", command...)
	n.t.Cleanup(func() { n.run("", "ip", "netns", "delete", name) })
}

// connect gives a namespace an address, and a link to the router.
func (n *network) connect(name string) host {
	n.hosts++
	h := host{name, fmt.Sprint("10.77.0.", n.hosts+1)}
	n.runOn(n.router, fmt.Sprintf(`
		link add to-%[1]s type veth peer name eth0 netns %[1]s
		address add %[2]s peer %[3]s dev to-%[1]s
		link set to-%[1]s up`, name, routerAddress, h.address), "ip", "-batch", "-")
	n.runOn(h, fmt.Sprintf(`
		address add %[1]s peer %[2]s dev eth0
		link set lo up
		link set eth0 up
		route add %[3]s via %[2]s`, h.address, routerAddress, subnet), "ip", "-batch", "-")
	return h
}

// drop makes the router discard the packets from one address or subnet to another. Neither end is told.
func (n *network) drop(from, to string) {
	n.changeRules(fmt.Sprintf("add rule leat faults ip saddr %s ip daddr %s counter name dropped drop", from, to))
}

// partition drops the packets of both directions.
func (n *network) partition(one, other string) {
	n.drop(one, other)
	n.drop(other, one)
}

func (n *network) heal() { n.changeRules("flush chain leat faults") }

// hasDropped reports whether the router has discarded a packet since the last call.
func (n *network) hasDropped() bool {
	return !strings.Contains(n.runOn(n.router, "", "nft", "reset", "counter", "leat", "dropped"), "packets 0 ")
}

// serveAt sends new connections for serviceAddress to a host. Existing ones stay where they are, as with a Kubernetes Service.
func (n *network) serveAt(h host) {
	n.changeRules(fmt.Sprintf("flush chain leat service; add rule leat service ip daddr %s dnat to %s", serviceAddress, h.address))
}

func (n *network) changeRules(rules string) { n.runOn(n.router, rules+"\n", "nft", "-f", "-") }

// connections returns the local ends of a host's established connections, as address:port.
func (n *network) connections(h host) (ends []string) {
	for line := range strings.Lines(n.runOn(h, "", "ss", "--tcp", "--numeric", "--no-header", "state", "established")) {
		ends = append(ends, strings.Fields(line)[2])
	}
	return ends
}

// retransmits reports whether a host is waiting to send lost packets again.
func (n *network) retransmits(h host) bool {
	return strings.Contains(n.runOn(h, "", "ss", "--tcp", "--numeric", "--info"), "backoff:")
}

// command returns the arguments that run a command on the host.
func (h host) command(command ...string) []string {
	return append([]string{"ip", "netns", "exec", h.name}, command...)
}

func (n *network) runOn(h host, input string, command ...string) string {
	return n.run(input, h.command(command...)...)
}

// run returns the output of a command, or "" if that fails the test. Any goroutine may call it, also during cleanup.
func (n *network) run(input string, command ...string) string {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if !assert.NoError(n.t, err, "%s: %s", strings.Join(command, " "), out) {
		return ""
	}
	return string(out)
}
