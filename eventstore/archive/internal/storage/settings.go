package storage

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"gopkg.in/ini.v1"

	"leat/eventstore/literal"
)

// newClient reads the settings that the AWS CLI reads: the environment first, and then the profile in the shared files.
// Tests pass a transport in place of the network.
//
// The AWS SDK's config.LoadDefaultConfig cannot replace this. It runs credential_process in a shell, does not read a profile's
// keys again, prefers a web identity to the profile, and ignores addressing_style. It would also add 100 packages to the build.
func newClient(bucket string, transport http.RoundTripper) (*minio.Client, error) {
	profile, err := readProfile()
	if err != nil {
		return nil, err
	}
	enabled := func(name string) bool {
		return strings.EqualFold(strings.TrimSpace(cmp.Or(os.Getenv("AWS_"+strings.ToUpper(name)), profile["s3."+name], profile[name])), "true")
	}
	fips, dualStack := enabled("use_fips_endpoint"), enabled("use_dualstack_endpoint")
	region := strings.TrimSpace(cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"), profile["region"]))
	address := strings.TrimSpace(cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), profile["endpoint_url"]))
	amazon := address == ""
	if amazon {
		if region = cmp.Or(region, defaultRegion); !regionPattern.MatchString(region) {
			return nil, fmt.Errorf("%q is not the name of a region (AWS_REGION)", region)
		}
		address = "https://" + amazonHost(region, fips, dualStack)
	}
	endpoint, err := url.Parse(address)
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" || endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errors.New("the endpoint (AWS_ENDPOINT_URL) must be a URL such as https://s3.example:9000, without a path or credentials")
	}
	if s3utils.IsAmazonEndpoint(*endpoint) {
		region = cmp.Or(region, s3utils.GetRegionFromURL(*endpoint), defaultRegion)
	}
	secure := endpoint.Scheme == "https"
	if transport == nil {
		if transport, err = newTransport(secure, cmp.Or(os.Getenv("AWS_CA_BUNDLE"), profile["ca_bundle"])); err != nil {
			return nil, err
		}
	}
	provider, err := credentialsProviderFor(profile)
	if err != nil {
		return nil, err
	}
	lookup := minio.BucketLookupPath
	subdomain := ""
	if style := profile["s3.addressing_style"]; style == "virtual" || style != "path" && s3utils.IsVirtualHostSupported(*endpoint, bucket) {
		lookup = minio.BucketLookupDNS
		subdomain = bucket + "."
	}
	route := &regionTransport{next: transport, creds: credentials.New(provider), host: func(region string) string {
		if amazon {
			return subdomain + amazonHost(region, fips, dualStack)
		}
		return subdomain + strings.TrimSuffix(endpoint.Host, map[bool]string{false: ":80", true: ":443"}[secure])
	}}
	route.region.Store(region)
	client, err := minio.New(endpoint.Host, &minio.Options{Creds: route.creds, Secure: secure, Transport: route, Region: region, BucketLookup: lookup})
	if err == nil {
		client.SetS3EnableDualstack(dualStack)
	}
	return client, err
}

const defaultRegion = "us-east-1"

func newTransport(secure bool, bundle string) (*http.Transport, error) {
	transport, err := minio.DefaultTransport(secure)
	if err != nil || !secure || bundle == "" {
		return transport, err
	}
	text, err := literal.ReadBytes(bundle)
	if err != nil {
		return nil, fmt.Errorf("read AWS_CA_BUNDLE: %w", err)
	}
	transport.TLSClientConfig.RootCAs = x509.NewCertPool()
	if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("read AWS_CA_BUNDLE: %s has no certificate", bundle)
	}
	return transport, nil
}

// readProfile returns the settings of the current profile in both shared files.
func readProfile() (map[string]string, error) {
	home, _ := os.UserHomeDir() // without a home directory, there are no default files
	name := cmp.Or(os.Getenv("AWS_PROFILE"), "default")
	settings := map[string]string{}
	found := name == "default"
	for _, shared := range [][2]string{{"AWS_CONFIG_FILE", "config"}, {"AWS_SHARED_CREDENTIALS_FILE", "credentials"}} {
		path := os.Getenv(shared[0])
		named := path != ""
		if !named {
			path = filepath.Join(cmp.Or(home, "/"), ".aws", shared[1])
		}
		text, err := literal.ReadBytes(path)
		if errors.Is(err, fs.ErrNotExist) || err != nil && !named {
			continue
		} else if err != nil {
			return nil, err
		}
		file, err := ini.LoadSources(ini.LoadOptions{AllowNestedValues: true}, text)
		if err != nil {
			return nil, fmt.Errorf("%s is not an INI file", path) // the error would quote a line, which may be a secret
		}
		for _, section := range file.Sections() {
			if strings.TrimPrefix(section.Name(), "profile ") == name {
				found = true
				maps.Copy(settings, section.KeysHash())
				for _, line := range section.Key("s3").NestedValues() {
					key, value, _ := strings.Cut(line, "=")
					settings["s3."+strings.TrimSpace(key)] = strings.TrimSpace(value)
				}
			}
		}
	}
	if !found {
		return nil, fmt.Errorf("the shared files of AWS have no profile %q", name)
	}
	return settings, nil
}
