package compare

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// BenchmarkArchiveFilters archives the same orders with this build and with the release that -compare.release names. With 12 files
// and with 120, it prints the sizes of both archives, the CPU time that has written them, and what questions cost in a bucket.
func BenchmarkArchiveFilters(b *testing.B) {
	a, database := startShop(b)
	require.NotEmpty(b, *compareRelease, "name the release's program with -compare.release")
	programs, dirs := []string{*compareLeat, *compareRelease}, []string{a.folder(), a.folder()}
	var cpu [2]time.Duration
	a.withBroker(database, nil, func(on *contestant) {
		oldest := a.placeOrders(database, 0)[0]
		for files := 1; files <= 120; files++ {
			for i, program := range programs {
				_, used := a.runCommand(program, nil, "archive", "--to", dirs[i], "--url", "http://"+on.httpAddress)
				cpu[i] += used
			}
			if files == 12 || files == 120 {
				fmt.Printf("\n%d files, %d orders: this build, and the release\n", files, files*ordersPerBatch)
				a.printSizes(dirs)
				fmt.Printf("%-40s %12.2f s %12.2f s\n", "CPU time of leat archive", cpu[0].Seconds(), cpu[1].Seconds())
				a.printQuestions(programs, dirs, fmt.Sprint("trace ", oldest))
			}
			a.placeOrders(database, files)
		}
	})
}

// runCommand runs a program with only the given environment, and returns its output and its CPU time.
func (a *arena) runCommand(program string, environment []string, args ...string) (string, time.Duration) {
	cmd := exec.CommandContext(a.b.Context(), program, args...)
	cmd.Env = append([]string{"HOME=" + os.DevNull}, environment...)
	output, err := cmd.CombinedOutput()
	const exitNothing = 4
	if cmd.ProcessState.ExitCode() != exitNothing {
		require.NoError(a.b, err, "%s", output)
	}
	return string(output), cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
}

func (a *arena) printSizes(dirs []string) {
	for _, pattern := range []string{"*.zst", "*.tree", "*.index", "*filter*", "*.json", "*"} {
		fmt.Printf("%-40s", pattern)
		for _, dir := range dirs {
			names, err := filepath.Glob(filepath.Join(dir, pattern))
			require.NoError(a.b, err)
			var size int64
			for _, name := range names {
				info, err := os.Stat(name)
				require.NoError(a.b, err)
				size += info.Size()
			}
			fmt.Printf(" %11.3f MB", float64(size)/1e6)
		}
		fmt.Println()
	}
}

// printQuestions prints what each program downloads from its archive, without a broker. That includes the manifest.
func (a *arena) printQuestions(programs, dirs []string, trace string) {
	for _, question := range []string{
		trace, "find --key customer-0000007x", "find --key customer-1000000", "find --dedup-id dedup-1000000", "find --header orderNo=no-1000000",
		"log --actor */importer --limit 1", "find --text o-1000000",
	} {
		fmt.Printf("%-40s", question)
		for i, program := range programs {
			bucket := &countingBucket{dir: dirs[i]}
			server := httptest.NewServer(bucket)
			output, _ := a.runCommand(program, []string{
				"AWS_ENDPOINT_URL=" + server.URL, "AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true", "AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b",
			}, append(strings.Fields(question), "--archive", "s3://bucket", "-o", "json")...)
			server.Close()
			require.Equal(a.b, !strings.HasSuffix(question, "x"), strings.Contains(output, "customer-1000000"), "%s: %s", question, output)
			fmt.Printf(" %5d requests, %6.2f MB", bucket.requests.Load(), float64(bucket.bytes.Load())/1e6)
		}
		fmt.Println()
	}
}

// countingBucket serves a directory as a bucket that can only be read.
type countingBucket struct {
	dir             string
	requests, bytes atomic.Int64
}

func (b *countingBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.requests.Add(1)
	w = countingResponse{w, &b.bytes}
	if _, key, _ := strings.Cut(r.URL.Path[1:], "/"); key != "" {
		w.Header().Set("ETag", `"1"`)
		http.ServeFile(w, r, filepath.Join(b.dir, key))
		return
	}
	entries, _ := os.ReadDir(b.dir) // the command reports an empty archive
	var contents []byte
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil {
			contents = fmt.Appendf(contents, "<Contents><Key>%s</Key><Size>%d</Size></Contents>", entry.Name(), info.Size())
		}
	}
	fmt.Fprintf(w, "<ListBucketResult>%s</ListBucketResult>", contents)
}

type countingResponse struct {
	http.ResponseWriter
	bytes *atomic.Int64
}

func (w countingResponse) Write(data []byte) (int, error) {
	w.bytes.Add(int64(len(data)))
	return w.ResponseWriter.Write(data)
}
