package client_test

import (
	"strings"
	"testing"

	"leat/migrations/dbtest"
)

// proxy is a proxy for a server that can break connections as networks do.
type proxy struct{ *dbtest.Proxy }

func newProxy(t *testing.T, url string) *proxy {
	t.Helper()
	return &proxy{dbtest.NewProxy(t, "tcp", strings.TrimPrefix(url, "http://"))}
}

func (p *proxy) url() string { return "http://" + p.Addr() }

func (p *proxy) cut() { p.Cut() }

// stall makes the current connections hang without closing them.
func (p *proxy) stall() {
	p.Silence()
	p.Speak()
}

func (p *proxy) halfOpen() { p.CutServer() }
