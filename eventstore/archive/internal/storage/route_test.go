package storage

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// amazon stands in for the network, and has one bucket. It opens no connection.
type amazon struct {
	region   string
	refusal  int      // the status for a request that is signed for another region
	requests []string // the host, path, signing region and body of each request received
}

func (a *amazon) RoundTrip(r *http.Request) (*http.Response, error) {
	region := regexp.MustCompile(`/\d{8}/([^/]+)/s3/`).FindStringSubmatch(r.Header.Get("Authorization"))[1]
	body, err := io.ReadAll(r.Body)
	a.requests = append(a.requests, fmt.Sprintf("%s%s %s %s", r.Host, r.URL.Path, region, body))
	w := httptest.NewRecorder()
	switch {
	case region == a.region:
		w.Header().Set("ETag", `"1"`)
	case a.refusal == http.StatusBadRequest:
		w.WriteHeader(a.refusal)
		fmt.Fprintf(w, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>%s</Region></Error>", a.region)
	default:
		w.Header().Set("X-Amz-Bucket-Region", a.region)
		w.WriteHeader(a.refusal)
		fmt.Fprint(w, "<Error><Code>PermanentRedirect</Code></Error>")
	}
	return w.Result(), err
}

func TestHostsAndRegions(t *testing.T) {
	const private = "bucket.vpce-1a2b-3c4d.s3.eu-west-1.vpce.amazonaws.com"
	for name, c := range map[string]struct {
		variables, profile string
		refusal            int
		first, then        string // expected requests: an initial one to the wrong region, if any, and the correct one
	}{
		"a region":        {variables: "AWS_REGION=eu-west-1", then: "logs.s3.eu-west-1.amazonaws.com/ eu-west-1"},
		"a future region": {variables: "AWS_REGION=xx-south-9", then: "logs.s3.xx-south-9.amazonaws.com/ xx-south-9"},
		"China":           {variables: "AWS_REGION=cn-north-1", then: "logs.s3.cn-north-1.amazonaws.com.cn/ cn-north-1"},
		"dual stack":      {variables: "AWS_REGION=eu-west-1 AWS_USE_DUALSTACK_ENDPOINT=true", then: "logs.s3.dualstack.eu-west-1.amazonaws.com/ eu-west-1"},
		"a profile": {
			profile: "region = us-west-2\nuse_fips_endpoint = true\ns3 =\n  addressing_style = path\n  use_dualstack_endpoint = true\n",
			then:    "s3-fips.dualstack.us-west-2.amazonaws.com/logs/ us-west-2",
		},
		"an endpoint stays":  {variables: "AWS_ENDPOINT_URL=https://s3.amazonaws.com:443 AWS_REGION=eu-west-1", then: "logs.s3.amazonaws.com/ eu-west-1"},
		"a private endpoint": {variables: "AWS_ENDPOINT_URL=https://" + private, then: "logs." + private + "/ eu-west-1"},
		"no region": {
			refusal: http.StatusMovedPermanently,
			first:   "logs.s3.us-east-1.amazonaws.com/ us-east-1", then: "logs.s3.eu-west-1.amazonaws.com/ eu-west-1",
		},
		"another region at an endpoint": {
			variables: "AWS_ENDPOINT_URL=https://s3.example:9000 AWS_REGION=mars", refusal: http.StatusBadRequest,
			first: "s3.example:9000/logs/ mars", then: "s3.example:9000/logs/ venus",
		},
	} {
		t.Run(name, func(t *testing.T) {
			newMock(t)
			t.Setenv("AWS_ACCESS_KEY_ID", "k")
			t.Setenv("AWS_SECRET_ACCESS_KEY", "s")
			store, err := At(t.Context(), "s3://logs")
			require.NoError(t, err)
			config := filepath.Join(t.TempDir(), "config")
			require.NoError(t, os.WriteFile(config, []byte("[default]\n"+c.profile), 0o600))
			for variable := range strings.FieldsSeq("AWS_ENDPOINT_URL= " + c.variables) {
				name, value, _ := strings.Cut(variable, "=")
				t.Setenv(name, value)
			}
			t.Setenv("AWS_CONFIG_FILE", config)
			server := &amazon{region: strings.Fields(c.then)[1], refusal: c.refusal}
			client, err := newClient("logs", server)
			require.NoError(t, err)
			store.(*s3Store).transport = server
			store.(*s3Store).current.Store(client)

			var want []string
			for _, request := range []string{c.first, c.then, c.then} {
				if request != "" {
					want = append(want, strings.Replace(request, " ", "file ", 1)+" text")
				}
			}
			for range 2 {
				_, err = store.Swap("file", []byte("text"), "")
				require.NoError(t, err)
			}
			require.Equal(t, want, server.requests)
		})
	}
}
