package system

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

const (
	s3Bucket = "leat"
	s3Key    = "tester"
	s3Secret = "the secret of the tester"
	s3Region = "us-east-1"
)

// s3Server is SeaweedFS on the loopback interface, behind a proxy that injects faults.
type s3Server struct {
	direct *minio.Client // bypasses the proxy
	proxy  http.Handler
	faults sync.Map // injected faults, by the first segment of the object key
}

// s3Fault handles a request in the proxy's place. pass is the proxy.
type s3Fault func(w http.ResponseWriter, r *http.Request, pass http.Handler)

// startS3 starts the server, and points the AWS settings of this process and of its children at it, and nowhere else.
func startS3(t *testing.T) *s3Server {
	t.Helper()
	address := startSeaweedFS(t)
	minio.DefaultRetryUnit = 10 * time.Millisecond // the tests cause many retries
	direct, err := minio.New(address, &minio.Options{Creds: credentials.NewStaticV4(s3Key, s3Secret, ""), Region: s3Region, MaxRetries: 1})
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		_ = direct.MakeBucket(t.Context(), s3Bucket, minio.MakeBucketOptions{}) // a failure surfaces in the write that follows
		_, err := direct.PutObject(t.Context(), s3Bucket, "ready", strings.NewReader("x"), 1, minio.PutObjectOptions{})
		return err == nil
	}, timeout, 100*time.Millisecond, "SeaweedFS does not start")

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	s := &s3Server{direct: direct, proxy: proxy}
	front := httptest.NewServer(s)
	t.Cleanup(front.Close)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL": front.URL, "AWS_ENDPOINT_URL_S3": "", "AWS_REGION": s3Region, "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_ACCESS_KEY_ID": s3Key, "AWS_SECRET_ACCESS_KEY": s3Secret, "AWS_SESSION_TOKEN": "",
		"AWS_PROFILE": "", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		require.NoError(t, os.Setenv(name, value)) //nolint:usetesting // no other test reads them, and t.Setenv forbids t.Parallel
	}
	return s
}

// startSeaweedFS returns the address of its S3 API.
func startSeaweedFS(t *testing.T) (address string) {
	t.Helper()
	weed, err := exec.LookPath("weed")
	if err != nil {
		home, _ := os.UserHomeDir()
		cache := cmp.Or(os.Getenv("XDG_CACHE_HOME"), filepath.Join(home, ".cache"))
		if weed, err = exec.LookPath(filepath.Join(cache, "leat/seaweedfs/bin/weed")); err != nil {
			dbtest.Missing(t, "SeaweedFS is not installed: run make tools")
		}
	}
	dir := t.TempDir()
	args := strings.Fields(`-logtostderr server -s3 -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none
		-s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock -master.volumeSizeLimitMB=64 -volume.max=40 -volume.minFreeSpace=0`)
	// The ports are below those that the system gives out, so that no other test takes one before the server does.
	port := 21000 + os.Getpid()%1000*10
	for _, part := range []string{"master", "volume", "filer", "s3"} {
		for _, flag := range []string{".port.grpc", ".port"} {
			for port++; !isFree(port); port++ {
				require.Less(t, port, 32000, "no port is free")
			}
			args, address = append(args, fmt.Sprintf("-%s%s=%d", part, flag, port)), "127.0.0.1:"+strconv.Itoa(port)
			socket := fmt.Sprintf("/tmp/seaweedfs-%s-grpc-%d.sock", part, port)
			t.Cleanup(func() { _ = os.Remove(socket) }) // SeaweedFS leaves a Unix socket for each gRPC port
		}
	}
	cmd := exec.CommandContext(t.Context(), weed, args...)
	cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir, "AWS_ACCESS_KEY_ID=" + s3Key, "AWS_SECRET_ACCESS_KEY=" + s3Secret, "AWS_EC2_METADATA_DISABLED=true"}
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the process is killed when the test's context ends
	return address
}

func isFree(port int) bool {
	listener, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
	return err == nil && listener.Close() == nil
}

func (s *s3Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(r.URL.Path, "/"+s3Bucket+"/") + r.URL.Query().Get("prefix")
	first, _, _ := strings.Cut(key, "/")
	if f, found := s.faults.Load(first); found {
		f.(s3Fault)(w, r, s.proxy)
	} else {
		s.proxy.ServeHTTP(w, r)
	}
}

// prefix is the S3 key prefix of one test's archive.
type prefix struct {
	*s3Server
	t    *testing.T
	name string
	url  string
}

func (s *s3Server) prefix(t *testing.T) prefix {
	name := filepath.Base(t.Name())
	return prefix{s, t, name, "s3://" + s3Bucket + "/" + name + "/für 100%"}
}

func (p prefix) key(file string) string { return p.name + "/für 100%/" + file }

func (p prefix) inject(f s3Fault) { p.faults.Store(p.name, f) }

func (p prefix) heal() { p.faults.Delete(p.name) }

// files returns the names of the objects, in order.
func (p prefix) files() (names []string) {
	for info := range p.direct.ListObjectsIter(context.Background(), s3Bucket, minio.ListObjectsOptions{Prefix: p.key("")}) {
		require.NoError(p.t, info.Err)
		names = append(names, strings.TrimPrefix(info.Key, p.key("")))
	}
	slices.Sort(names)
	return names
}

// expireLease has the effect of waiting until the lease of a dead or frozen writer has expired.
func (p prefix) expireLease() {
	require.NoError(p.t, p.direct.RemoveObject(p.t.Context(), s3Bucket, p.key("lock.json"), minio.RemoveObjectOptions{}))
}

func refuse(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>refused by the test</Message></Error>", code)
}

// recorded lets the server handle a request, and returns its response.
func recorded(r *http.Request, pass http.Handler) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	pass.ServeHTTP(response, r)
	return response
}
