package storage

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// mock stands in for S3, which has no objects, and for the metadata service of an instance.
type mock struct {
	url                     string
	authorization, metadata atomic.Value
}

// newMock replaces all AWS settings, so that no default leads to another server.
func newMock(t *testing.T) *mock {
	t.Helper()
	m := &mock{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/latest/") {
			m.authorization.Store(r.Header.Get("Authorization"))
			w.WriteHeader(http.StatusNotFound)
			return
		}
		if m.metadata.Store(true); strings.HasSuffix(r.URL.Path, "/role") {
			fmt.Fprint(w, `{"Code": "Success", "AccessKeyId": "instance", "SecretAccessKey": "s", "Expiration": "2100-01-01T00:00:00Z"}`)
		} else {
			fmt.Fprint(w, "role")
		}
	}))
	t.Cleanup(server.Close)
	m.url = server.URL
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("HOME", t.TempDir())
	t.Setenv("AWS_ENDPOINT_URL", m.url)
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", m.url)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	return m
}

func TestLocations(t *testing.T) {
	newMock(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "k")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "s")
	for location, want := range map[string]string{
		"data/s3:": "data/s3:", "file:///backup": "/backup", "s3://logs": "s3://logs", "S3://logs//a b/%20/": "s3://logs/a b/%20",
	} {
		store, err := At(t.Context(), location)
		require.NoError(t, err)
		require.Equal(t, want, store.String())
	}
	for _, location := range []string{"s3:/logs", "s3://", "s3:///a", "s3://k:hidden@logs/a", "s3://logs/a?secret=hidden", "s3://logs/../a", "gs://logs", "https://k:hidden@example/logs"} {
		_, err := At(t.Context(), location)
		require.Error(t, err, location)
		require.NotContains(t, err.Error(), "hidden")
	}
}

func TestSettings(t *testing.T) {
	for name, c := range map[string]struct {
		variables    string
		signed, fail string
	}{
		"variables":          {variables: "AWS_ACCESS_KEY_ID=env AWS_SECRET_ACCESS_KEY=s AWS_REGION=mars", signed: `=env/\d+/mars/`},
		"a profile":          {variables: "AWS_PROFILE=audit", signed: `=file/\d+/venus/`},
		"an instance":        {variables: "AWS_EC2_METADATA_DISABLED=false AWS_DEFAULT_REGION=moon", signed: `=instance/\d+/moon/`},
		"no credentials":     {variables: "AWS_EC2_METADATA_DISABLED=TRUE", fail: "found no credentials"},
		"half of a key":      {variables: "AWS_ACCESS_KEY_ID=env", fail: "set both"},
		"an unknown profile": {variables: "AWS_PROFILE=other", fail: `no profile "other"`},
		"a bad endpoint":     {variables: "AWS_ENDPOINT_URL_S3=127.0.0.1:0", fail: "must be a URL"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMock(t)
			shared := filepath.Join(os.Getenv("HOME"), ".aws")
			require.NoError(t, os.Mkdir(shared, 0o700))
			require.NoError(t, os.WriteFile(shared+"/config", []byte("[profile audit]\r\nregion = venus\r\ns3 =\r\n  max_concurrent_requests = 1\r\n"), 0o600))
			require.NoError(t, os.WriteFile(shared+"/credentials", []byte("[audit]\naws_access_key_id=file\naws_secret_access_key=s\n"), 0o600))
			for variable := range strings.FieldsSeq(c.variables) {
				name, value, _ := strings.Cut(variable, "=")
				t.Setenv(name, value)
			}
			store, err := At(t.Context(), "s3://logs/leat")
			if c.fail != "" {
				require.ErrorContains(t, err, c.fail)
			} else {
				require.NoError(t, err)
				_, err = store.ReadFile("manifest.json")
				require.ErrorIs(t, err, fs.ErrNotExist)
				require.Regexp(t, c.signed, m.authorization.Load())
			}
			require.Equal(t, name == "an instance", m.metadata.Load() != nil)
		})
	}
}

// signature makes a request, and returns how it was signed.
func (m *mock) signature(t *testing.T, store Store) any {
	t.Helper()
	_, err := store.ReadFile("manifest.json")
	require.ErrorIs(t, err, fs.ErrNotExist)
	return m.authorization.Load()
}

func useConfig(t *testing.T, lines string) {
	t.Helper()
	path := filepath.Join(os.Getenv("HOME"), "config")
	require.NoError(t, os.WriteFile(path, []byte("[default]\nregion = mars\n"+lines+"\n"), 0o600))
	t.Setenv("AWS_CONFIG_FILE", path)
}

func TestCredentialProcess(t *testing.T) {
	m := newMock(t)
	plain, spaced := filepath.Join(t.TempDir(), "keys"), filepath.Join(t.TempDir(), "my keys")
	require.NoError(t, os.WriteFile(plain, []byte(`#!/bin/sh
[ "$1" = fail ] && { echo "log in first" >&2; exit 3; }
[ "$1" = prose ] && { echo "hidden"; exit; }
echo '{"Version": 1, "AccessKeyId": "'$#-${#1}'", "SecretAccessKey": "s"}'`), 0o700))
	require.NoError(t, os.Symlink(plain, spaced))
	for command, key := range map[string]string{
		plain: "0-0", `"` + spaced + `"`: "0-0", `"` + spaced + `" "a b" c`: "2-3", `'` + spaced + `' $HOME&`: "1-6", `"` + plain + ` ab"`: "1-2",
	} {
		useConfig(t, "credential_process = "+command)
		store, err := At(t.Context(), "s3://logs")
		require.NoError(t, err)
		require.Contains(t, m.signature(t, store), "="+key+"/", command)
	}
	for command, want := range map[string]string{
		plain + " fail": "exit status 3: log in first", plain + " prose": "must print a JSON object", plain + " 'a": "check its quotes",
		plain + "-missing": "no such file",
	} {
		useConfig(t, "credential_process = "+command)
		store, err := At(t.Context(), "s3://logs")
		require.NoError(t, err)
		_, err = store.ReadFile("manifest.json")
		require.ErrorIs(t, err, ErrUnavailable)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hidden")
	}
}

func TestRotatedSettings(t *testing.T) {
	m := newMock(t)
	useConfig(t, "aws_access_key_id = first\naws_secret_access_key = s")
	store, err := At(t.Context(), "s3://logs")
	require.NoError(t, err)
	require.Contains(t, m.signature(t, store), "=first/")
	useConfig(t, "aws_access_key_id = second\naws_secret_access_key = s")
	require.Contains(t, m.signature(t, store), "=second/", "keys are read for each request")

	useConfig(t, "aws_access_key_id = half written")
	_, err = store.ReadFile("manifest.json")
	require.ErrorIs(t, err, ErrUnavailable)
	useConfig(t, "aws_access_key_id = third\naws_secret_access_key = s")
	t.Setenv("AWS_REGION", "venus")
	require.Regexp(t, "=third/.*/venus/", m.signature(t, store), "the settings are read again after a failure")

	useConfig(t, "aws_access_key_id = half written")
	_, err = store.ReadFile("manifest.json")
	require.ErrorIs(t, err, ErrUnavailable)
	other := newMock(t)
	useConfig(t, "aws_access_key_id = fourth\naws_secret_access_key = s")
	require.Contains(t, m.signature(t, store), "=fourth/")
	require.Nil(t, other.authorization.Load(), "an archive stays on its server")
}
