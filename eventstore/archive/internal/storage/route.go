package storage

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/signer"
)

// regionTransport sends the S3 library's requests to the host that the AWS CLI would use, and follows region redirects. By
// itself, the library replaces Amazon hosts from its own table, and ignores such redirects once a region is set.
type regionTransport struct {
	next   http.RoundTripper
	creds  *credentials.Credentials
	host   func(region string) string
	region atomic.Value // string; "": the library asks the server, and follows it
}

var regionPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,62}$`)

var signedRegionPattern = regexp.MustCompile(`/([^/]*)/s3/aws4_request`)

// unquoteETag is a context key that takes the quotes off If-Match, which the library always adds.
type unquoteETag struct{}

func (r *regionTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	signed := signedRegionPattern.FindStringSubmatch(req.Header.Get("Authorization"))
	if signed == nil { // pass non-S3 requests, such as those that fetch credentials, through unchanged
		return r.next.RoundTrip(req)
	}
	region := signed[1]
	host := req.URL.Host
	chosen, _ := r.region.Load().(string)
	if chosen != "" {
		region = chosen
		host = r.host(chosen)
	}
	unquote := req.Context().Value(unquoteETag{}) != nil && req.Header.Get("If-Match") != ""
	if host != req.URL.Host || region != signed[1] || unquote {
		keys, err := r.creds.GetWithContext(&credentials.CredContext{Client: &http.Client{Transport: r.next}})
		if err != nil {
			return nil, err
		}
		req = req.Clone(req.Context())
		req.URL.Host = host
		req.Host = host
		if unquote {
			req.Header.Set("If-Match", strings.Trim(req.Header.Get("If-Match"), `"`))
		}
		req = signer.SignV4(*req, keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken, region)
	}
	response, err := r.next.RoundTrip(req)
	if err == nil && response.StatusCode == http.StatusConflict { // S3 asks for a retry, which the library makes only for other statuses
		response.StatusCode = http.StatusServiceUnavailable
	}
	if err != nil || chosen == "" {
		return response, err
	}
	if actual := regionOf(response); actual != region && regionPattern.MatchString(actual) {
		r.region.Store(actual)
		response.StatusCode = http.StatusServiceUnavailable // fake a 503 so that the S3 library retries, since only it can rewind the request body
	}
	return response, nil
}

// regionOf returns the region named in an error response, or "".
func regionOf(response *http.Response) string {
	refusals := []int{http.StatusMovedPermanently, http.StatusFound, http.StatusTemporaryRedirect, http.StatusBadRequest}
	if !slices.Contains(refusals, response.StatusCode) {
		return ""
	}
	body, _ := io.ReadAll(io.LimitReader(response.Body, 1<<20)) // ignore read errors: the S3 library reports a truncated body itself
	_ = response.Body.Close()
	response.Body = io.NopCloser(bytes.NewReader(body))
	var refusal struct{ Region string }
	_ = xml.Unmarshal(body, &refusal) // parsing may fail, because the response to HEAD has no body
	return cmp.Or(response.Header.Get("X-Amz-Bucket-Region"), refusal.Region)
}

// amazonHost returns the host of Amazon S3 in a region.
func amazonHost(region string, fips, dualStack bool) string {
	service := "s3"
	domain := "amazonaws.com"
	if fips {
		service += "-fips"
	}
	if dualStack {
		service += ".dualstack"
	}
	for prefix, other := range map[string]string{"cn-": "amazonaws.com.cn", "eusc-": "amazonaws.eu", "us-iso-": "c2s.ic.gov", "us-isob-": "sc2s.sgov.gov"} {
		if strings.HasPrefix(region, prefix) {
			domain = other
		}
	}
	return service + "." + region + "." + domain
}
