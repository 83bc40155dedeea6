package eventstore

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

// AnyChannel stands for all channels in a notification.
const AnyChannel domain.ChannelID = 0

const (
	// heartbeatInterval is how often a broker renews its row in leat.brokers, which also proves
	// that its connection works.
	heartbeatInterval = 5 * time.Second
	// BrokerLife is how long a broker counts as alive after it has renewed its row.
	BrokerLife = 3 * heartbeatInterval
	// Commits within this time share a notification to other brokers.
	notifyCoalesceWindow = 5 * time.Millisecond
	// A notification has less than 8,000 bytes, and an id has at most 10 digits.
	idsPerNotification = 700

	// notifierTimeout is the statement timeout, because a broken connection may hang without an error.
	notifierTimeout = 5 * time.Second
	reconnectMin    = 100 * time.Millisecond
	reconnectMax    = 5 * time.Second
)

// NOTIFY serializes commits. So when SQL callers notify too much (notifyLoad), the broker switches to fast polling for
// fastPollDuration, and the callers stop notifying. Waiting consumers then check for messages at the interval fastPollInterval
// instead of slowPollInterval.
const (
	slowPollInterval = time.Second
	fastPollInterval = 10 * time.Millisecond
	fastPollDuration = 10 * time.Second
	// Fast polling continues this much longer, because transactions that skipped their notification may commit late.
	fastPollGrace = time.Second
)

// NotifierConfig says how a Notifier reaches other brokers.
type NotifierConfig struct {
	// URL should lead to PostgreSQL itself: LISTEN does not work through a transaction pooler.
	URL string
	// Broker is the id of this broker in leat.brokers. Default: a random text.
	Broker string
	// ConfigFile is the digest of the broker's configuration file, which it names in leat.brokers. Default: it has none.
	ConfigFile string
	// Logger gets interruptions of the connection. Default: slog.Default().
	Logger *slog.Logger
	// AliveEvery is how often the broker renews its row in leat.brokers. Default: 5 s.
	AliveEvery time.Duration
	// CrowdLasts is how long the broker polls instead of being notified, after a burst of notifications from SQL
	// callers. Default: 10 s.
	CrowdLasts time.Duration
}

// Notifier tells waiting polls and streams of this broker that channels have new messages.
// The messages may come from this broker, from another broker, or from a SQL caller. It
// also tells the other brokers of this broker's commits. Without Run it knows this broker
// only.
//
// If the server allows prepared transactions, a SQL caller notifies from a deferred trigger (leat_core.notify). Consumers
// then learn of its messages only by their regular checks if it runs SET CONSTRAINTS after the call, or has
// session_replication_role = replica. If a function makes all constraints immediate after the call, that sends the
// notification, and the transaction cannot be prepared.
type Notifier struct {
	config NotifierConfig

	mu                  sync.Mutex
	subscribers         []func(channels ...domain.ChannelID)
	logSubscribers      []func()
	otherBrokerCount    int                           // how many other brokers are alive; 1 while this is not known
	unannouncedChannels map[domain.ChannelID]struct{} // channels not yet announced to the other brokers
	fastPollUntil       time.Time                     // until this time the broker polls fast, so SQL callers can skip NOTIFY
	interruptWait       context.CancelFunc            // ends the wait for notifications
}

// NewNotifier returns a notifier. It communicates with other brokers only while Run is running.
func NewNotifier(config NotifierConfig) *Notifier {
	if config.Logger == nil {
		config.Logger = slog.Default()
	}
	config.Broker = cmp.Or(config.Broker, rand.Text())
	config.AliveEvery = cmp.Or(config.AliveEvery, heartbeatInterval)
	config.CrowdLasts = cmp.Or(config.CrowdLasts, fastPollDuration)
	n := &Notifier{config: config, unannouncedChannels: map[domain.ChannelID]struct{}{}, interruptWait: func() {}}
	if config.URL != "" {
		n.otherBrokerCount = 1
	}
	return n
}

// Broker returns the id of this broker in leat.brokers.
func (n *Notifier) Broker() string { return n.config.Broker }

// Brokers returns how many brokers are alive, this one included. The number may be out of date by 15
// seconds.
func (n *Notifier) Brokers() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.otherBrokerCount + 1
}

// Subscribe registers wake. It is called with the channels that may have new messages, or
// with AnyChannel. wake must not block.
func (n *Notifier) Subscribe(wake func(channels ...domain.ChannelID)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.subscribers = append(n.subscribers, wake)
}

// Follow registers poke. It is called whenever events may have been appended to the log.
// poke must not block.
func (n *Notifier) Follow(poke func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.logSubscribers = append(n.logSubscribers, poke)
}

// Committed tells the notifier that this broker has committed a transaction. The arguments are the channels that got
// new messages, if any.
func (n *Notifier) Committed(channels ...domain.ChannelID) {
	n.Heard(channels...)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.otherBrokerCount == 0 || len(channels) == 0 {
		return
	}
	first := len(n.unannouncedChannels) == 0
	for _, id := range channels {
		n.unannouncedChannels[id] = struct{}{}
	}
	if first {
		n.interruptWait()
	}
}

// Heard reports a commit of another broker or of a SQL caller.
func (n *Notifier) Heard(channels ...domain.ChannelID) {
	n.mu.Lock()
	subscribers := n.subscribers
	followers := n.logSubscribers
	n.mu.Unlock()
	for _, poke := range followers {
		poke()
	}
	if len(channels) == 0 {
		return
	}
	for _, wake := range subscribers {
		wake(channels...)
	}
}

// parseChannels parses "1,2,3". It skips texts that are no ids, because any client may
// notify.
func parseChannels(text string) []domain.ChannelID {
	var channels []domain.ChannelID
	for field := range strings.SplitSeq(text, ",") {
		if id, err := strconv.ParseInt(field, 10, 32); err == nil {
			channels = append(channels, domain.ChannelID(id))
		}
	}
	return channels
}

// LookEvery is the interval at which waiting polls and streams must check for messages if no notification arrives. When
// it changes, subscribers are woken with AnyChannel.
func (n *Notifier) LookEvery() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Since(n.fastPollUntil) < fastPollGrace {
		return fastPollInterval
	}
	return slowPollInterval
}

// Run listens and notifies until ctx ends. After a lost connection it connects again. It
// returns an error only if the URL cannot be parsed.
func (n *Notifier) Run(ctx context.Context) error {
	config, err := pgsession.Parse(n.config.URL)
	if err != nil {
		return fmt.Errorf("parse URL of the notifier: %w", err)
	}
	config.Set("synchronous_commit", "off") // changes to leat.brokers need not be durable
	task := supervise.Task{Name: "notifications", Logger: n.config.Logger, Backoff: supervise.Backoff{Min: reconnectMin, Max: reconnectMax}}
	task.Restart(ctx, func(ctx context.Context) error { return n.connectAndServe(ctx, config, &task) })
	return nil
}

// connectAndServe opens a connection and uses it until it breaks.
func (n *Notifier) connectAndServe(ctx context.Context, config *pgsession.Config, task *supervise.Task) error {
	conn, err := config.Connect(ctx, "leat notifier")
	if err != nil {
		return err
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		if ctx.Err() != nil {
			_, _ = conn.Exec(closing, deregisterBrokerSQL, n.config.Broker) // if this fails, the broker's row expires by itself
		}
		_ = conn.Close(closing) // the connection is not used again, even after an error
	}()
	listening, err := n.startListening(ctx, config, conn)
	if err != nil {
		return err
	}
	return n.serve(ctx, conn, task, listening)
}

// startListening runs LISTEN, unless a transaction pooler would pass the notifications to its other clients.
func (n *Notifier) startListening(ctx context.Context, config *pgsession.Config, conn *pgx.Conn) (listening bool, err error) {
	bounded, cancel := withNotifierTimeout(ctx)
	defer cancel()
	own, err := config.KeepsSession(bounded, conn)
	if own {
		return true, execWithTimeout(ctx, conn, "listen leat; listen leat_brokers")
	}
	if err == nil {
		n.config.Logger.Warn("LISTEN does not work through a transaction pooler: set --direct-url, " +
			"or messages of other brokers and of SQL callers arrive up to a second later")
	}
	return false, err
}

// serve renews the broker's row, notifies other brokers, and listens. A broker that cannot listen asks for no notifications, because
// it would never notice that they hold up the callers.
func (n *Notifier) serve(ctx context.Context, conn *pgx.Conn, task *supervise.Task, listening bool) error {
	var (
		entered, looks bool
		alive, told    time.Time
		load           notifyLoad
	)
	for {
		now := time.Now()
		crowded, channels := n.takeDueChannels(now, told)
		if !entered || crowded != looks || now.Sub(alive) >= n.config.AliveEvery {
			if err := n.renewHeartbeat(ctx, conn, crowded || !listening); err != nil {
				return err
			}
			if !entered || crowded != looks {
				n.Heard(AnyChannel) // notifications may have been missed
			}
			task.Report(nil)
			entered = true
			looks = crowded
			alive = now
		}
		if len(channels) > 0 {
			if err := execWithTimeout(ctx, conn, notifyBrokersSQL, joinChannels(channels)); err != nil {
				return err
			}
			told = now
		}
		heard, err := n.waitForNotification(ctx, conn, alive.Add(n.config.AliveEvery), told.Add(notifyCoalesceWindow))
		if err != nil {
			return err
		}
		if heard == nil || heard.PID == conn.PgConn().PID() {
			continue
		}
		n.Heard(parseChannels(heard.Payload)...)
		if heard.Channel != sqlCallerNotifyChannel {
			continue
		}
		if high, err := load.isHigh(ctx, conn); err != nil {
			return err
		} else if high {
			n.startFastPolling()
		}
	}
}

// startFastPolling makes waiting queue and stream readers check the database frequently for a while, so that applications that
// publish through SQL can skip NOTIFY.
func (n *Notifier) startFastPolling() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.fastPollUntil = time.Now().Add(n.config.CrowdLasts)
}

// takeDueChannels reports whether the broker is in fast polling mode, in which SQL callers can skip NOTIFY. It also dequeues the
// channels whose new messages must now be announced to other brokers.
func (n *Notifier) takeDueChannels(now, told time.Time) (crowded bool, channels []domain.ChannelID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.unannouncedChannels) > 0 && now.Sub(told) >= notifyCoalesceWindow {
		channels = slices.Collect(maps.Keys(n.unannouncedChannels))
		clear(n.unannouncedChannels)
	}
	return now.Before(n.fastPollUntil), channels
}

// waitForNotification waits for a notification. It returns nil if the broker's heartbeat, or a notification to other brokers,
// becomes due first.
func (n *Notifier) waitForNotification(ctx context.Context, conn *pgx.Conn, alive, tell time.Time) (*pgconn.Notification, error) {
	n.mu.Lock()
	until := alive
	if len(n.unannouncedChannels) > 0 {
		until = tell
	}
	if n.fastPollUntil.After(time.Now()) && n.fastPollUntil.Before(until) {
		until = n.fastPollUntil
	}
	waiting, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	n.interruptWait = cancel
	n.mu.Unlock()
	heard, err := conn.WaitForNotification(waiting)
	if err != nil && ctx.Err() == nil && waiting.Err() != nil && !conn.IsClosed() {
		return nil, nil
	}
	return heard, err
}

// sqlCallerNotifyChannel is the NOTIFY channel of leat_core.wake.
const sqlCallerNotifyChannel = "leat"

const notifyBrokersSQL = `-- eventstore.notifyBrokers
select pg_notify('leat_brokers', $1)`

func joinChannels(channels []domain.ChannelID) string {
	if len(channels) > idsPerNotification {
		return AnyChannel.String()
	}
	texts := make([]string, len(channels))
	for i, id := range channels {
		texts[i] = id.String()
	}
	return strings.Join(texts, ",")
}

// registerBrokerSQL upserts the broker's heartbeat row, which may disappear at any time because leat.brokers is unlogged. It
// also removes the rows of dead brokers, and shortens heartbeats from a clock that was ahead, whose brokers may have died since.
const registerBrokerSQL = `-- eventstore.registerBroker
with gone as (
    delete from leat.brokers b
    using (
        select d.id
        from leat.brokers d
        where d.until < clock_timestamp() - interval '1 minute'
          and d.id <> $1
        for update skip locked
    ) d
    where b.id = d.id
), misdated as (
    update leat.brokers b
    set until = clock_timestamp() + interval '1 minute'
    where b.id in (select m.id from leat.brokers m where m.until > clock_timestamp() + interval '5 minutes' and m.id <> $1 for update skip locked)
), own as (
    insert into leat.brokers (id, looks, since, until, config_file)
    values ($1, $2, clock_timestamp(), clock_timestamp() + $3::interval, $4)
    on conflict (id) do update
    set looks = excluded.looks,
        until = excluded.until
)
select count(*)
from leat.brokers b
where b.id <> $1
  and b.until > clock_timestamp()`

const deregisterBrokerSQL = `-- eventstore.deregisterBroker
delete from leat.brokers
where id = $1`

// Register returns once leat.brokers lists this broker. Run does that too, but in its own time.
func (n *Notifier) Register(ctx context.Context, pool *pgxpool.Pool) error {
	if _, err := pool.Exec(ctx, registerBrokerSQL, n.config.Broker, false, BrokerLife, n.config.ConfigFile); err != nil {
		return fmt.Errorf("add the broker to leat.brokers: %w", FromPg(err))
	}
	return nil
}

// renewHeartbeat renews the broker's heartbeat row in leat.brokers.
func (n *Notifier) renewHeartbeat(ctx context.Context, conn *pgx.Conn, looks bool) error {
	bounded, cancel := withNotifierTimeout(ctx)
	defer cancel()
	var others int
	if err := conn.QueryRow(bounded, registerBrokerSQL, n.config.Broker, looks, BrokerLife, n.config.ConfigFile).Scan(&others); err != nil {
		return fmt.Errorf("renew the broker's row in leat.brokers: %w", err)
	}
	n.mu.Lock()
	n.otherBrokerCount = others
	if others == 0 {
		clear(n.unannouncedChannels)
	}
	n.mu.Unlock()
	return nil
}

// withNotifierTimeout returns a context with the statement timeout. It ignores the cancellation of ctx, which would break the
// connection before the broker has removed its row.
func withNotifierTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), notifierTimeout)
}

func execWithTimeout(ctx context.Context, conn *pgx.Conn, sql string, args ...any) error {
	bounded, cancel := withNotifierTimeout(ctx)
	defer cancel()
	_, err := conn.Exec(bounded, sql, args...)
	return err
}
