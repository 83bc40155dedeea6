// Package origin decides which web pages may read streams and consume queues.
package origin

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Origins are the origins of pages that may read streams and consume queues,
// besides those of the broker's own host.
type Origins struct {
	patterns []*regexp.Regexp
}

// Parse reads patterns such as https://shop.example, http://localhost:*
// or https://*.example. A * stands for any characters except /. The pattern *
// allows every origin.
func Parse(patterns []string) (Origins, error) {
	var o Origins
	for _, p := range patterns {
		if err := checkPattern(p); err != nil {
			return Origins{}, fmt.Errorf("origin %q: %w", p, err)
		}
		if p == "*" {
			p = "*://*"
		}
		text := strings.ReplaceAll(regexp.QuoteMeta(strings.ToLower(p)), `\*`, `[^/]*`)
		o.patterns = append(o.patterns, regexp.MustCompile(`\A`+text+`\z`))
	}
	return o, nil
}

func checkPattern(p string) error {
	if p == "*" {
		return nil
	}
	scheme, host, found := strings.Cut(p, "://")
	switch {
	case !found || scheme == "" || host == "":
		return errors.New("must be scheme://host or scheme://host:port, with * for any characters, or * alone")
	case strings.ContainsAny(host, "/?#@") || strings.ContainsAny(p, " \t\r\n,"):
		return errors.New("must end with the host or the port")
	}
	return nil
}

// Match reports whether a pattern allows the origin.
func (o Origins) Match(origin string) bool {
	return slices.ContainsFunc(o.patterns, func(p *regexp.Regexp) bool { return p.MatchString(strings.ToLower(origin)) })
}

// Allow reports whether the request comes from a non-browser client, a same-origin page or an allowed origin.
func (o Origins) Allow(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	if origin == "" {
		// Non-browser clients send no Origin, but browsers also omit it when the page cannot read the response. Such a
		// request could still take over a replication point, so use Sec-Fetch-Site to reject cross-origin ones.
		return slices.Contains([]string{"", "none", "same-origin"}, r.Header.Get("Sec-Fetch-Site"))
	}
	u, err := url.Parse(origin)
	return err == nil && u.Host != "" && strings.EqualFold(u.Host, r.Host) || o.Match(origin)
}
