package server

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// bucketServer is as much of S3 as an archive needs. All buckets have the same objects, which are the files under root.
type bucketServer struct {
	sync.Mutex
	root string
}

// serveBuckets starts a bucketServer, points the AWS settings of this process at it, and returns its root.
func serveBuckets(t *testing.T) string {
	t.Helper()
	return serveBucketsThrough(t, func(h http.Handler) http.Handler { return h })
}

func serveBucketsThrough(t *testing.T, wrap func(http.Handler) http.Handler) string {
	t.Helper()
	buckets := &bucketServer{root: t.TempDir()}
	server := httptest.NewServer(wrap(buckets))
	t.Cleanup(server.Close)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL": server.URL, "AWS_ENDPOINT_URL_S3": "", "AWS_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_SESSION_TOKEN": "",
		"AWS_PROFILE": "", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		require.NoError(t, os.Setenv(name, value)) //nolint:usetesting // no other test reads them, and t.Setenv forbids t.Parallel
	}
	return buckets.root
}

func (b *bucketServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.Lock()
	defer b.Unlock()
	_, key, _ := strings.Cut(r.URL.Path[1:], "/")
	if key == "" {
		b.list(w, r.URL.Query().Get("prefix"))
		return
	}
	refuse := func(status int, code string) {
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
	}
	tagOf := func(data []byte) string { return fmt.Sprintf(`"%x"`, sha256.Sum256(data)) }
	path, wanted := filepath.Join(b.root, key), r.Header.Get("If-Match")
	data, missing := os.ReadFile(path)
	switch {
	case r.Method == http.MethodDelete:
		_ = os.Remove(path) // S3 also deletes what does not exist
		w.WriteHeader(http.StatusNoContent)
	case missing != nil && (r.Method != http.MethodPut || wanted != ""):
		refuse(http.StatusNotFound, "NoSuchKey")
	case wanted != "" && wanted != tagOf(data), missing == nil && r.Header.Get("If-None-Match") != "":
		refuse(http.StatusPreconditionFailed, "PreconditionFailed")
	case r.Method == http.MethodPut:
		data, err := io.ReadAll(r.Body)
		if w.Header().Set("ETag", tagOf(data)); err != nil || os.WriteFile(path, data, 0o600) != nil {
			refuse(http.StatusBadRequest, "IncompleteBody")
		}
	default:
		w.Header().Set("ETag", tagOf(data))
		http.ServeContent(w, r, "", time.Now(), bytes.NewReader(data))
	}
}

func (b *bucketServer) list(w io.Writer, prefix string) {
	entries, _ := os.ReadDir(filepath.Join(b.root, prefix)) // a missing prefix is empty
	fmt.Fprint(w, "<ListBucketResult>")
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil {
			fmt.Fprintf(w, "<Contents><Key>%s%s</Key><Size>%d</Size></Contents>", prefix, entry.Name(), info.Size())
		}
	}
	fmt.Fprint(w, "</ListBucketResult>")
}
