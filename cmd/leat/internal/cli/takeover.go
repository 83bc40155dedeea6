package cli

import (
	"fmt"
	"strings"

	"leat/api"
	"leat/eventstore/literal"
)

// takeOver lets the broker's database replace its original, and lists what the broker has erased and revoked again.
func (c *call) takeOver() error {
	result, err := c.broker.TakeOverArchive(c.ctx())
	if err != nil {
		return withInterruptionNote(err, "the takeover may be incomplete", "run the command again to finish it")
	}
	if err := c.show(result, func(t *table) { addTakeoverRows(t, &result) }); err != nil || len(result.Failures) == 0 {
		return err
	}
	lines := []string{"the takeover is incomplete: correct this, and run the command again before the applications start"}
	for _, failure := range result.Failures {
		lines = append(lines, terminalSafe(failure))
	}
	return &exitError{exitRefused, strings.Join(lines, "\n  ")}
}

func addTakeoverRows(t *table, result *api.Takeover) {
	t.row("This database has replaced its original.")
	for _, a := range result.Archives {
		if a.Until.IsZero() {
			t.row(fmt.Sprintf("It was compared with the archive %s.", a.Location))
		} else {
			t.row(fmt.Sprintf("It was compared with the archive %s, which ends at %s.", a.Location, a.Until.Format(timeLayout)))
		}
	}
	switch {
	case len(result.Failures)+len(result.Erased)+len(result.Revocations)+len(result.Schedules) > 0:
	case len(result.Archives) == 0:
		t.row("The broker has read no continuous archive, so it cannot tell what was erased or revoked after a backup.")
	default:
		t.row("No erasure or revocation had to be repeated.")
	}
	for _, location := range result.NightlyArchives {
		t.row(fmt.Sprintf("It was not compared with the nightly archive %s. If that is newer than the backup, it cannot be continued:", location))
		t.row(fmt.Sprintf("  repeat its erasures with leat erase --archive %s, and give it up with leat archive --forget %[1]s", literal.ShellWord(location)))
	}
	if n := len(result.Erased); n > 0 {
		const shown = 20
		ids := strings.Trim(fmt.Sprint(result.Erased[:min(n, shown)]), "[]")
		if n > shown {
			ids += " and others, which leat log --kind message.erased lists"
		}
		t.row(fmt.Sprintf("%s erased again: %s", pluralize(n, "message"), ids))
	}
	for _, name := range result.Schedules {
		t.row(fmt.Sprintf("Schedule %q publishes an erased message. Delete it, and erase by the header leat-schedule.", name))
	}
	if len(result.Revocations) > 0 {
		t.row("Access taken away again:")
	}
	for _, r := range result.Revocations {
		t.row(fmt.Sprintf("  %s: %s", r.User, r.Detail))
	}
	if token := result.NewToken; token != nil {
		t.row(fmt.Sprintf("No administrator could log in any more. A new token of %s is in %s on the broker's machine.", token.User, token.File))
	}
}
