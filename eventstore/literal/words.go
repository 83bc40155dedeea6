package literal

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Bool parses true, yes, on and 1, their opposites, and the initials t, f, y and n, in any case.
func Bool(text string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	default:
		return false, invalidValueError("true or false", text, "")
	}
}

// Reason parses a setting that is either a switch or the reason why it is on, such as a pause. It returns "" for off.
func Reason(text string) string {
	if on, err := Bool(text); err == nil && !on {
		return ""
	}
	return text
}

// List splits text at commas. It drops the white space around items, and empty items.
func List(text string) (items []string) {
	for item := range strings.SplitSeq(text, ",") {
		if item = strings.TrimSpace(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}

var separatorRemover = strings.NewReplacer("-", "", "_", "", " ", "")

// Keyword returns the choice that text spells, ignoring case and word separators: FIFO is fifo, and drop-oldest is
// dropOldest. Other text is returned unchanged, for validation to refuse.
func Keyword(text string, choices ...string) string {
	bare := separatorRemover.Replace(strings.TrimSpace(text))
	for _, choice := range choices {
		if strings.EqualFold(bare, separatorRemover.Replace(choice)) {
			return choice
		}
	}
	return text
}

// ShellWord quotes text for a shell, if necessary. Characters that cannot be printed need the $'...' of bash and zsh.
func ShellWord(text string) string {
	switch {
	case text != "" && strings.Trim(text, "-_.:/0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ") == "":
		return text
	case !strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) || r == utf8.RuneError }):
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	quoted := []byte("$'")
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' || c == '!' {
			quoted = fmt.Appendf(quoted, `\%03o`, c)
		} else {
			quoted = append(quoted, c)
		}
	}
	return string(quoted) + "'"
}

// ShellCommand returns a command line that can be pasted into a shell. Arguments that look like flags follow a --.
func ShellCommand(command string, arguments []string, flags ...string) string {
	words := slices.Concat(arguments, flags)
	if slices.ContainsFunc(arguments, func(argument string) bool { return strings.HasPrefix(argument, "-") }) {
		words = slices.Concat(flags, []string{"--"}, arguments)
	}
	for _, word := range words {
		command += " " + ShellWord(word)
	}
	return command
}
