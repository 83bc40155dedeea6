package spreadsheet

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShortcutAgreesWithThePattern(t *testing.T) {
	t.Parallel()
	parts := strings.Split(shortMonths+"|MAY|ſep|True|falſe|e|t|am|x|é|\xff|1| |=|＝|€|(|{|[|'", "|")
	for _, first := range parts {
		for _, second := range parts {
			for _, text := range []string{first, first + second, first + second + "1"} {
				require.True(t, mayBeInterpreted(text) || !interpreted.MatchString(text), text)
			}
		}
	}
}
