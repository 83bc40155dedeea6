package httpapi

import (
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// isCloudEvent reports whether a request has the required attributes of a CloudEvent as headers. In this binary
// mode, the body is the event's data, whatever its content type.
func isCloudEvent(h http.Header) bool {
	return h.Get("Ce-Specversion") != "" && h.Get("Ce-Id") != "" && h.Get("Ce-Source") != "" && h.Get("Ce-Type") != ""
}

var (
	quotedString = regexp.MustCompile(`\A"(?:[^"\\]|\\.)*"\z`)
	quotedPair   = regexp.MustCompile(`\\(.)`)
)

// cloudEventAttribute decodes a ce- header, as in section 3.1.3.2 of the HTTP binding. Some SDKs do not encode
// values, so one with a stray % stays as it is.
func cloudEventAttribute(value string) string {
	if strings.HasPrefix(value, `"`) && quotedString.MatchString(value) {
		value = quotedPair.ReplaceAllString(value[1:len(value)-1], "$1")
	}
	if decoded, err := url.PathUnescape(value); err == nil {
		return decoded
	}
	return value
}
