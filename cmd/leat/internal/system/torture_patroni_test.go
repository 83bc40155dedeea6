//go:build unix

package system

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// onPatroni is a round of make torture STACK=patroni.
//
//	broker 0 ───────────── a multi-host URL ─▶ primary ─▶ standbys, one of them synchronous
//	other brokers ─▶ a proxy ─▶ HAProxy ─────▶
//
// The cluster is always the original, so its mirror and its archive have to go on without a takeover.
type onPatroni struct {
	*torture
	cluster *patroniCluster
}

// clusterFault breaks the cluster, and leaves all its members running.
type clusterFault struct {
	name string
	do   func(*onPatroni)
}

// A short round has only the first shortClusterFaults of these.
var clusterFaults = []clusterFault{
	{"switch over", func(p *onPatroni) { p.cluster.switchover() }},
	{"kill the primary's host", (*onPatroni).killPrimaryHost},
	{"stop and start everything", (*onPatroni).restartEverything},
	{"kill and start everything", (*onPatroni).killEverything},
	{"switch over while the brokers are stopped", (*onPatroni).maintenanceWindow},
	{"kill the primary's PostgreSQL", func(p *onPatroni) { p.cluster.killPostgres(p.cluster.withRole("primary")) }},
	{"restart the primary's PostgreSQL", func(p *onPatroni) { p.cluster.restart(p.cluster.withRole("primary")) }},
	{"kill the synchronous standby's host", (*onPatroni).killStandbyHost},
}

const shortClusterFaults = 3

// torturePatroni runs one round. A long one has three members if the seed is odd, and also the faults of an ordinary round.
func torturePatroni(t *testing.T, seed uint64) {
	t.Helper()
	members, ttl, pace, faults := 2, time.Minute, 15, clusterFaults[:shortClusterFaults]
	if *tortureTime > 0 {
		members, ttl, pace, faults = 2+int(seed%2), 20*time.Second, 2, clusterFaults
	}
	cluster := startPatroni(t, members, ttl)
	migrated := command(t.Context(), "", "migrate", "--database-url", cluster.multiHostURL())
	require.Zero(t, migrated.Code, migrated.Errs)
	p := &onPatroni{connectTorture(t, seed, cluster.multiHostURL()+"&target_session_attrs=read-write"), cluster}
	p.pace = pace
	copies := p.newCopies()
	p.startBrokers(cluster.multiHostURL(), "tcp", cluster.haproxy, "--archive", copies.archive, "--archive-interval", "3s")
	copies.startMirror()

	var advice string
	require.NoError(t, p.pool.QueryRow(t.Context(), `select leat_core.setting_advice('max_connections', '200')`).Scan(&advice))
	require.Contains(t, advice, "patronictl edit-config", "the doctor has to recognize Patroni")

	p.run(func() { p.breakCluster(slices.Clone(faults)) })
	copies.check()
}

// breakCluster injects each fault once, in random order, and lets the cluster recover after each.
func (p *onPatroni) breakCluster(faults []clusterFault) {
	p.Helper()
	var beside sync.WaitGroup
	breaking, stop := context.WithCancel(p.Context())
	defer beside.Wait()
	defer stop()
	if *tortureTime > 0 {
		beside.Go(func() { p.breakBrokers(breaking, p.random("brokers")) })
	}
	p.random("cluster").Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	p.awaitTraffic()
	for _, f := range faults {
		p.inject("Patroni: "+f.name, func() {
			f.do(p)
			p.cluster.settle()
		})
		p.ready()
		p.awaitTraffic()
		p.needsNoTakeover(f.name)
	}
	p.cluster.await("no broker tails the write-ahead log of the last primary", func() bool {
		return slices.ContainsFunc(p.clients, func(c *client.Client) bool {
			status, _ := bounded(p.Context(), c.Status)
			return status.Tail.Mode == "wal"
		})
	})
}

// breakBrokers injects the ordinary faults, except that the cluster has its own ways to kill PostgreSQL.
func (p *onPatroni) breakBrokers(ctx context.Context, r *rand.Rand) {
	for ; ctx.Err() == nil; pauseFor(ctx, 5*aWhile(r)) {
		if f := tortureFaults[r.IntN(len(tortureFaults))]; f.name != killPostgresFault {
			p.inject(f.name, func() { f.do(p.torture, r) })
		}
	}
}

// needsNoTakeover reports a database that counts as a copy. It then takes over, so that the other checks can finish.
func (p *onPatroni) needsNoTakeover(after string) {
	p.Helper()
	var status api.Status
	p.cluster.await("no broker reports its status", func() bool {
		var err error
		status, err = bounded(p.Context(), p.clients[0].Status)
		return err == nil
	})
	if status.Copy.NeedsTakeover {
		p.violation(0, "the database needs a takeover after: %s", after)
		assert.Zero(p, command(p.Context(), "", "archive", "--takeover", "--url", p.clients[0].URL()).Code)
	}
}

// withoutBrokers ends all brokers with a signal, and starts them again after do.
func (p *onPatroni) withoutBrokers(signal syscall.Signal, do func()) {
	var ending sync.WaitGroup
	for _, b := range p.brokers {
		b.held.Lock()
		defer b.held.Unlock()
		ending.Go(func() { b.end(signal) })
	}
	ending.Wait()
	do()
}

func (p *onPatroni) killPrimaryHost() {
	lost := p.cluster.withRole("primary")
	p.cluster.killHost(lost)
	if *tortureTime == 0 { // a short round has a long lease, so that a busy machine causes no failover of its own
		p.cluster.endLeaderLease()
	}
	p.cluster.withRole("primary")
	p.cluster.start(lost)
}

func (p *onPatroni) killStandbyHost() {
	lost := p.cluster.withRole("synchronous")
	p.cluster.killHost(lost)
	pauseFor(p.Context(), 2*callWithin) // until Patroni has replaced it, and clients have given up their calls
	p.cluster.start(lost)
}

// restartEverything stops the primary last, because a standby would otherwise take over.
func (p *onPatroni) restartEverything() {
	p.withoutBrokers(syscall.SIGTERM, func() {
		primary := p.cluster.withRole("primary")
		for _, m := range p.cluster.members {
			if m != primary {
				p.cluster.stop(m)
			}
		}
		p.cluster.stop(primary)
		p.startMembers()
	})
}

func (p *onPatroni) killEverything() {
	p.withoutBrokers(syscall.SIGKILL, func() {
		for _, m := range p.cluster.members {
			p.cluster.killHost(m)
		}
		p.startMembers()
	})
}

func (p *onPatroni) startMembers() {
	for _, m := range p.cluster.members {
		p.cluster.start(m)
	}
	p.cluster.withRole("primary")
}

// maintenanceWindow is a minor upgrade of PostgreSQL: the standby restarts, and then takes over.
func (p *onPatroni) maintenanceWindow() {
	p.withoutBrokers(syscall.SIGTERM, func() {
		p.cluster.restart(p.cluster.withRole("synchronous"))
		p.cluster.settle()
		p.cluster.switchover()
		p.cluster.withRole("primary")
	})
}
