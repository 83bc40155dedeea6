package cli

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// checkEmptyRange runs a command with bounds that select nothing, and again with only the range that it has named.
func (a *audited) checkEmptyRange(command, bounds string) {
	a.T.Helper()
	type selection struct{ From, To, Messages int64 }
	run := func(flags string) selection {
		got := a.Exits(exitOK, "", strings.Fields(command+" -o json "+flags)...)
		return clitest.Decode[selection](a.T, []byte(got.Out))
	}
	first := run(bounds)
	assert.Equal(a.T, selection{From: first.To + 1, To: first.To}, first, "%s %s", command, bounds)
	assert.Equal(a.T, first, run(fmt.Sprintf("--from %d --to %d", first.From, first.To)), "%s %s", command, bounds)
}

func TestEmptyRangesAreAcceptedBack(t *testing.T) {
	t.Parallel()
	a := newAging(t, false)
	a.run("channel declare again", "channel declare jobs", "channel declare feed --kind stream")
	declared := a.head()
	a.run("publish jobs 1", "publish feed 1")
	folder := filepath.Join(a.dir, "archive")
	a.run("archive --to " + folder)

	beforeLog := clitest.Decode[api.Found](t, a.Sendf("POST /v1/find", `{"channels":"jobs","all":true,"until":"2020-01-01T00:00:00Z"}`))
	again := clitest.Decode[api.Found](t, a.Sendf("POST /v1/find", `{"channels":"jobs","all":true,"from":%d,"to":%d}`, beforeLog.From, beforeLog.To))
	assert.Empty(t, again.Messages)
	for _, bounds := range []string{"--until 2020-01-01", "--since 2100-01-01"} {
		a.checkEmptyRange("reconcile jobs again", bounds)
		a.checkEmptyRange("republish start jobs again --archive "+folder, bounds)
	}

	a.expireAll()
	a.checkEmptyRange("reconcile jobs again", "--from 2 --to 1") // retention has taken nothing from it
	a.checkEmptyRange("republish start jobs again", "--to "+declared)
	a.checkEmptyRange("republish start feed again", "--to "+declared)
}
