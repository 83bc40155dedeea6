//go:build linux

package system

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// From the kernel's include/uapi/linux/ext4.h.
const (
	ext4Shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
	ext4NoLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH: write neither the journal nor data
)

// The embedded server and its archive lose their page cache under load. No confirmed message is lost, and the mirror and the
// archive go on without an operator. The same cut with fsync = off has to lose messages, or it would prove nothing.
func TestPowerCut(t *testing.T) {
	t.Parallel()
	h := &poweredHost{T: t, image: filepath.Join(t.TempDir(), "disk"), dir: dbtest.Folder(t)}
	h.format()
	nats := startNATS(t, 1)
	nats.start(0)
	h.boot()
	h.broker.Leat("channel", "declare", "s", "--kind", "stream")
	h.broker.Leat("mirror", "declare", "copy", "--stream", "s", "--to", "nats://"+nats.hosts()+"/COPY")

	for range dbtest.Rounds(3, 20) {
		h.cutUnderLoad()
		h.boot()
		last := clitest.Value[api.PublishResult](h.broker, "publish", "s", fmt.Sprint(len(h.confirmed))).Messages[0].MessageID
		stored := h.stored()
		require.Subset(t, stored, h.confirmed)
		require.Eventually(t, func() bool {
			return clitest.Value[api.Mirror](h.broker, "mirror", "show", "copy").Next == int64(len(stored)) &&
				int64(clitest.Value[api.Status](h.broker, "status").Archive.To) >= int64(last)
		}, timeout, 5*inBetween, sight(h.broker.Log))
		var mirrored []string
		for _, message := range nats.messages("COPY") {
			mirrored = append(mirrored, string(message.Data))
		}
		require.Equal(t, stored, mirrored)
		require.Nil(t, clitest.Value[api.Status](h.broker, "status").Restored)
	}
	h.broker.Leat("verify")
	require.Equal(t, exitOK, h.broker.Stop(syscall.SIGTERM))
	offline(t, exitOK, "verify", "--archive", filepath.Join(h.dir, "archive"))

	settings := filepath.Join(h.dir, "data", "pgdata", "postgresql.auto.conf")
	clitest.WriteFile(t, settings, "fsync = off\n")
	h.boot()
	clitest.RunIn(t, h.dir, "sync", "--file-system", ".")
	h.cutUnderLoad()
	h.boot()
	require.NotSubset(t, h.stored(), h.confirmed, "the control has lost nothing")
}

// poweredHost is a broker whose files are on an ext4 image.
type poweredHost struct {
	*testing.T
	image, dir string
	broker     *process
	cuts       int
	confirmed  []string
}

// format makes and mounts the file system.
func (h *poweredHost) format() {
	clitest.WriteFile(h, h.image, "")
	require.NoError(h, os.Truncate(h.image, 4<<30)) // sparse, and large enough for the broker's disk reserve
	for _, args := range [][]string{{"mkfs.ext4", "-q", "-E", "lazy_journal_init=1", h.image}, h.mountCommand()} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			h.Skipf("NOT CHECKED: %s: %v: %s", args[0], err, out) // not dbtest.Missing: most containers have no loop devices, even in CI
		}
	}
	h.Cleanup(func() { _ = unix.Unmount(h.dir, unix.MNT_DETACH) }) // fails if the test has ended between two mounts
}

func (h *poweredHost) mountCommand() []string {
	return []string{"mount", "-o", "loop,noinit_itable", h.image, h.dir}
}

func (h *poweredHost) boot() {
	h.broker = serveProcess(h.T, "--data", filepath.Join(h.dir, "data"), "--archive", filepath.Join(h.dir, "archive"), "--archive-interval", "200ms")
}

// stored returns the payloads of the log, in order.
func (h *poweredHost) stored() []string {
	return strings.Fields(h.broker.SQL(`
		select string_agg(convert_from(payload, 'UTF8'), ' ' order by position) from leat.events where kind = 'message.published'`))
}

// cutUnderLoad shuts the file system down while four clients publish, kills what ran on it, and mounts it again.
func (h *poweredHost) cutUnderLoad() {
	var (
		mu      sync.Mutex
		clients sync.WaitGroup
	)
	ctx, stop := context.WithCancel(h.Context())
	defer clients.Wait()
	defer stop()
	h.cuts++
	enough := len(h.confirmed) + 150
	for client := range 4 {
		clients.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				payload := fmt.Sprintf(`"%d-%d-%d"`, h.cuts, client, n)
				if command(ctx, "", h.broker.Args("publish", "s", payload)...).Code == exitOK {
					mu.Lock()
					h.confirmed = append(h.confirmed, payload)
					mu.Unlock()
				}
			}
		})
	}
	require.Eventually(h, func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(h.confirmed) >= enough
	}, timeout, inBetween)

	root, err := os.Open(h.dir)
	require.NoError(h, err)
	require.NoError(h, unix.IoctlSetPointerInt(int(root.Fd()), ext4Shutdown, ext4NoLogFlush))
	_ = root.Close()
	h.broker.Stop(syscall.SIGKILL) // PostgreSQL follows, and can write nothing any more
	require.Eventually(h, func() bool { return unix.Unmount(h.dir, 0) == nil }, timeout, inBetween)
	mount := h.mountCommand()
	clitest.RunIn(h, "/", mount[0], mount[1:]...)
}
