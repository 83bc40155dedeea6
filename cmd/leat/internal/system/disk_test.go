package system

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// A full disk has its own error code and makes the broker unready. Once there is space, the broker recovers by itself.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	disk := dbtest.Folder(t)
	if out, err := exec.CommandContext(t.Context(), "mount", "-t", "tmpfs", "-o", "size=24m,mode=0777", "tmpfs", disk).CombinedOutput(); err != nil {
		dbtest.Missing(t, "a full disk, for a small one cannot be mounted: %s", out)
	}
	t.Cleanup(func() {
		require.Eventually(t, func() bool { return exec.Command("umount", disk).Run() == nil }, timeout, time.Second,
			"another process may look at the disk")
	})
	admin := dbtest.NewEmpty(t)
	var pgdata string
	require.NoError(t, admin.QueryRow(t.Context(), "show data_directory").Scan(&pgdata))
	info, err := os.Stat(pgdata)
	require.NoError(t, err)
	owner := info.Sys().(*syscall.Stat_t)
	require.NoError(t, os.Chown(disk, int(owner.Uid), int(owner.Gid)))
	_, err = admin.Exec(t.Context(), "create tablespace small location '"+disk+"'")
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := admin.Exec(context.Background(), "drop tablespace small")
		require.NoError(t, err)
	})
	pool, database := dbtest.NewURL(t)
	_, err = admin.Exec(t.Context(), fmt.Sprintf("alter database %s set tablespace small", pool.Config().ConnConfig.Database))
	require.NoError(t, err)

	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "q")
	payload := make([]byte, 500_000)
	_, err = rand.Read(payload)
	require.NoError(t, err)
	publish := func() (status int, problem api.Problem) {
		response, err := http.Post(broker.URL+"/v1/channels/q/messages", "application/octet-stream", bytes.NewReader(payload))
		require.NoError(t, err)
		defer func() { _ = response.Body.Close() }()
		require.NoError(t, json.NewDecoder(response.Body).Decode(&problem))
		return response.StatusCode, problem
	}
	status, problem := publish()
	for status == http.StatusCreated {
		status, problem = publish()
	}
	require.Equal(t, http.StatusServiceUnavailable, status)
	require.Equal(t, domain.DiskFull, problem.Code)
	require.False(t, problem.Uncertain)

	server, err := client.New(broker.URL, client.Options{})
	require.NoError(t, err)
	defer server.Close()
	ready := func(status string, disk api.Check) {
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			ready, err := server.Ready(context.Background())
			require.NoError(t, err)
			require.Equal(t, status, ready.Status)
			require.Contains(t, ready.Checks, disk)
		}, time.Minute, 100*time.Millisecond)
	}
	ready("unavailable", api.Check{Name: "disk", Detail: problem.Detail})

	require.NoError(t, exec.CommandContext(t.Context(), "mount", "-o", "remount,size=64m", disk).Run())
	ready("ok", api.Check{Name: "disk", OK: true})
	status, _ = publish()
	require.Equal(t, http.StatusCreated, status)
}

// When the database reaches its disk budget, publishes are rejected, through SQL too, while all other work continues.
// With a larger budget, publishes succeed again.
func TestDiskLow(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewEmpty(t)
	database := dbtest.URL(pool)
	migrated := command(t.Context(), "", "migrate", "--database-url", database)
	require.Equal(t, exitOK, migrated.Code, migrated.Errs)
	broker := serveProcess(t, "--database-url", database, "--disk-budget", "50MB", "--disk-reserve", "10")
	require.Contains(t, broker.Log(), "the log keeps every message forever")
	broker.Leat("channel", "declare", "q")
	broker.Leat("channel", "declare", "f", "--mode", "fifo")
	broker.Leat("channel", "declare", "s", "--kind", "stream")
	c, err := client.New(broker.URL, client.Options{})
	require.NoError(t, err)
	defer c.Close()
	payload := make([]byte, 500_000)
	_, err = rand.Read(payload)
	require.NoError(t, err)
	publish := func(channel string) (status int, code domain.Code) {
		response, err := http.Post(broker.URL+"/v1/channels/"+channel+"/messages", "application/octet-stream", bytes.NewReader(payload))
		require.NoError(t, err)
		defer func() { _ = response.Body.Close() }()
		var problem api.Problem
		require.NoError(t, json.NewDecoder(response.Body).Decode(&problem))
		return response.StatusCode, problem.Code
	}
	require.Eventually(t, func() bool {
		status, code := publish("q")
		require.Contains(t, []int{http.StatusCreated, http.StatusServiceUnavailable}, status)
		return code == domain.DiskLow
	}, time.Minute, 20*time.Millisecond)
	for _, channel := range []string{"q", "f", "s"} {
		status, code := publish(channel)
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.Equal(t, domain.DiskLow, code)
	}
	_, err = pool.Exec(t.Context(), `select leat.publish('q', 'x')`)
	require.ErrorIs(t, eventstore.FromPg(err), &domain.Error{Code: domain.DiskLow})

	broker.Leat("nack", "q", deliver(broker, "q").Receipt, "--action", "deadLetter")
	broker.Leat("dead-letters", "recover", "q", "--all")
	broker.Leat("ack", "q", deliver(broker, "q").Receipt)
	broker.Leat("purge", "q", "--yes")
	disk := clitest.Value[api.Status](broker, "status").Disk
	require.True(t, disk.Low)
	require.EqualValues(t, 50_000_000, disk.TotalBytes)
	require.Less(t, disk.FreeBytes, disk.TotalBytes/10)
	require.Greater(t, disk.LogBytes, disk.TotalBytes/2)
	require.EventuallyWithT(t, func(t *assert.CollectT) { // the result of the disk check is cached for a few seconds
		status, response := broker.Try("GET /readyz?verbose=true", "")
		require.Equal(t, http.StatusOK, status, "the broker stays ready, because consumers can still work")
		var ready api.Readiness
		require.NoError(t, json.Unmarshal(response, &ready))
		require.Regexp(t, `the log has .* free; publishes are refused`, fmt.Sprint(ready.Checks))
	}, timeout, 100*time.Millisecond)
	metrics := string(broker.Get("/metrics"))
	require.Contains(t, metrics, "\nleat_disk_low 1\n")
	require.Contains(t, metrics, "\nleat_disk_bytes 5e+07\n")

	// A second broker with a larger budget does not lift the block on publishes, and reports it too.
	other := serveProcess(t, "--database-url", database, "--disk-budget", "1TB")
	<-time.After(2 * time.Second) // wait for the broker's next disk check
	status, code := publish("q")
	require.Equal(t, http.StatusServiceUnavailable, status)
	require.Equal(t, domain.DiskLow, code)
	require.True(t, clitest.Value[api.Status](other, "status").Disk.Low)
	other.Stop(syscall.SIGTERM)

	broker.Stop(syscall.SIGTERM)
	broker = serveProcess(t, "--database-url", database, "--disk-budget", "1TB")
	require.NotContains(t, broker.Log(), "forever", "it tells this at the first start only")
	require.Eventually(t, func() bool {
		status, _ := publish("q")
		return status == http.StatusCreated
	}, time.Minute, 20*time.Millisecond)
}

// Publishers fill a small disk as fast as they can. The broker rejects them before PostgreSQL runs out of space.
func TestDiskLowInTime(t *testing.T) {
	t.Parallel()
	disk := dbtest.Folder(t)
	if out, err := exec.CommandContext(t.Context(), "mount", "-t", "tmpfs", "-o", "size=600m,mode=0777", "tmpfs", disk).CombinedOutput(); err != nil {
		dbtest.Missing(t, "a small disk cannot be mounted: %s", out)
	}
	t.Cleanup(func() {
		require.Eventually(t, func() bool { return exec.Command("umount", disk).Run() == nil }, timeout, time.Second,
			"another process may look at the disk")
	})
	broker := serveProcess(t, "--data", disk+"/data")
	broker.Leat("channel", "declare", "q")
	var publishers sync.WaitGroup
	for range 4 {
		publishers.Go(func() {
			payload := make([]byte, 500_000)
			for {
				_, err := rand.Read(payload)
				assert.NoError(t, err)
				response, err := http.Post(broker.URL+"/v1/channels/q/messages", "application/octet-stream", bytes.NewReader(payload))
				if !assert.NoError(t, err) {
					return
				}
				var problem api.Problem
				assert.NoError(t, json.NewDecoder(response.Body).Decode(&problem))
				_ = response.Body.Close()
				if response.StatusCode != http.StatusCreated {
					assert.Equal(t, domain.DiskLow, problem.Code, problem.Detail)
					return
				}
			}
		})
	}
	publishers.Wait()
	broker.Leat("ack", "q", deliver(broker, "q").Receipt)
	state := clitest.Value[api.Status](broker, "status").Disk
	require.True(t, state.Low)
	require.Positive(t, state.FreeBytes)
}
