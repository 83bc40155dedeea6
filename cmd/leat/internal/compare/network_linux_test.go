package compare

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"leat/api/client"
)

// The round trips of the rows at a distance, and what a commit waits for its standby.
const (
	clientRoundTrip   = time.Millisecond
	databaseRoundTrip = 1500 * time.Microsecond
	usualCommit       = 3 * time.Millisecond
	slowCommit        = 12 * time.Millisecond
)

// startDistant runs a broker whose clients and database are a network away, and whose database has a synchronous standby.
// The contestant's pool belongs to an application, which is as far from the database as the broker.
func (a *arena) startDistant(program string) *contestant {
	b, database := a.b, a.startPostgreSQL(nil)
	a.servers["the database of "+program] = database // settle waits for it too
	config := database.pool.Config().ConnConfig
	through := func(delay time.Duration) (*slowLink, string) {
		network, address := pgconn.NetworkAddress(config.Host, config.Port)
		link := a.newSlowLink(network, address, delay)
		return link, fmt.Sprintf("postgres://%s@%s/%s?sslmode=disable", url.UserPassword(config.User, config.Password), link.address, config.Database)
	}
	_, brokerURL := through(databaseRoundTrip)
	on := a.startLeat(program, "--database-url", brokerURL)

	var (
		standbyURL, applicationURL string
		err                        error
	)
	on.standbyLink, standbyURL = through(usualCommit)
	a.startStandby(database.pool, standbyURL)
	on.applicationLink, applicationURL = through(databaseRoundTrip)
	on.pool, err = pgxpool.New(b.Context(), applicationURL+"&pool_max_conns=16")
	require.NoError(b, err)
	b.Cleanup(on.pool.Close)
	on.http, err = client.New("http://"+a.newSlowLink("tcp", on.httpAddress, clientRoundTrip).address, client.Options{})
	require.NoError(b, err)
	b.Cleanup(on.http.Close)
	return on
}

// startStandby makes every commit of the primary wait for a WAL receiver. The receiver confirms what it gets and stores
// nothing, so it costs the time of its link, and almost no CPU.
func (a *arena) startStandby(primary *pgxpool.Pool, through string) {
	b, ctx := a.b, a.b.Context()
	conn, err := pgconn.Connect(ctx, through+"&replication=true&application_name=standby")
	require.NoError(b, err)
	system, err := pglogrepl.IdentifySystem(ctx, conn)
	require.NoError(b, err)
	_, err = conn.Exec(ctx, `CREATE_REPLICATION_SLOT standby TEMPORARY PHYSICAL`).ReadAll()
	require.NoError(b, err)
	require.NoError(b, pglogrepl.StartReplication(ctx, conn, "standby", system.XLogPos, pglogrepl.StartReplicationOptions{
		Mode: pglogrepl.PhysicalReplication, Timeline: system.Timeline,
	}))
	var confirming sync.WaitGroup
	confirming.Go(func() { confirmWAL(conn, system.XLogPos) })
	waitFor := func(names string) {
		for _, sql := range []string{`alter system set synchronous_standby_names = '` + names + `'`, `select pg_reload_conf()`} {
			_, err := primary.Exec(context.Background(), sql)
			require.NoError(b, err)
		}
	}
	b.Cleanup(func() {
		waitFor("") // the broker commits once more when it stops
		_ = conn.Conn().Close()
		confirming.Wait()
	})
	waitFor("standby")
	require.Eventually(b, func() bool {
		var waits bool
		err := primary.QueryRow(ctx, `select exists (select from pg_stat_replication where sync_state = 'sync')`).Scan(&waits)
		return err == nil && waits
	}, time.Minute, 10*time.Millisecond, "commits do not wait for the standby")
}

// confirmWAL reports all received WAL as flushed, until the connection ends.
func confirmWAL(conn *pgconn.PgConn, received pglogrepl.LSN) {
	ctx := context.Background()
	for pglogrepl.SendStandbyStatusUpdate(ctx, conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: received}) == nil {
		message, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return
		}
		if m, ok := message.(*pgproto3.CopyData); ok && m.Data[0] == pglogrepl.XLogDataByteID {
			wal, _ := pglogrepl.ParseXLogData(m.Data[1:]) // fails only for a message without a header
			received = wal.WALStart + pglogrepl.LSN(len(wal.WALData))
		}
	}
}

// slowLink is a proxy that adds latency, but does not limit the bandwidth. The whole delay is on the way back, which
// looks the same to both ends and needs half of the timers.
type slowLink struct {
	address    string
	delay      atomic.Int64 // a time.Duration
	roundTrips atomic.Int64 // how often a client has sent something after a response
}

func (a *arena) newSlowLink(network, server string, delay time.Duration) *slowLink {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(a.b, err)
	a.b.Cleanup(func() { require.NoError(a.b, listener.Close()) })
	link := &slowLink{address: listener.Addr().String()}
	link.delay.Store(int64(delay))
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go link.forward(near, network, server)
		}
	}()
	return link
}

// forward serves one connection, until either end closes it.
func (l *slowLink) forward(near net.Conn, network, server string) {
	defer near.Close()
	far, err := net.Dial(network, server)
	if err != nil {
		return
	}
	defer far.Close()
	type packet struct {
		data []byte
		due  time.Time
	}
	var (
		answered atomic.Bool
		underWay = make(chan packet, 1024)
	)
	go func() {
		defer far.Close()
		eachRead(near, func(data []byte) {
			if answered.Swap(false) {
				l.roundTrips.Add(1)
			}
			_, _ = far.Write(data) // the reader of far notices a broken connection
		})
	}()
	go func() {
		defer close(underWay)
		eachRead(far, func(data []byte) {
			underWay <- packet{slices.Clone(data), time.Now().Add(time.Duration(l.delay.Load()))}
		})
	}()
	timer := newFineTimer()
	defer timer.file.Close()
	for p := range underWay {
		timer.sleep(time.Until(p.due))
		answered.Store(true)
		_, _ = near.Write(p.data) // the reader of near notices a broken connection
	}
}

func eachRead(from io.Reader, handle func([]byte)) {
	for buffer := make([]byte, 32<<10); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		handle(buffer[:n])
	}
}

// fineTimer is a timerfd. In an idle process, time.Sleep rounds up to whole milliseconds.
type fineTimer struct {
	fd   int
	file *os.File
}

func newFineTimer() fineTimer {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		panic(err) // a link without its delay would give wrong figures
	}
	return fineTimer{fd, os.NewFile(uintptr(fd), "timer")}
}

func (t fineTimer) sleep(long time.Duration) {
	if long > 0 && unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(long))}, nil) == nil {
		_, _ = t.file.Read(make([]byte, 8)) // returns when the timer has expired
	}
}
