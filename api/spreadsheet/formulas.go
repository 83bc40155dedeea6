package spreadsheet

import (
	"encoding/json"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// formulaSigns begin a formula. The hyphen is last, so that they also make a character class.
const formulaSigns = "=+@＝＋＠－-"

// defuse keeps the parts of a text from becoming formulas in a spreadsheet that splits the file at otherSeparator or at
// tabs. Such a program ignores the file's quotes, so a cell begins after each of these characters, and after each line break.
// JSON gets escape sequences, with which it keeps its value. Other text gets apostrophes.
func defuse[Text ~string | ~[]byte](text Text, otherSeparator rune) Text {
	signs := signsThatBeginCells(text, otherSeparator)
	if signs == nil {
		return text
	}
	isJSON := json.Valid([]byte(text))
	var safe []byte
	done := 0
	for _, sign := range signs {
		safe = append(safe, text[done:sign.index]...)
		done = sign.index
		switch {
		case !isJSON:
			safe = append(safe, '\'')
		case sign.inString: // any other sign is that of a number
			safe = fmt.Appendf(safe, `\u%04x`, sign.char)
			done += utf8.RuneLen(sign.char)
		}
	}
	return Text(append(safe, text[done:]...))
}

// formulaSign is one of formulaSigns in a text.
type formulaSign struct {
	index    int
	char     rune
	inString bool // if the text is JSON
}

// signsThatBeginCells looks past spaces and quotes, which spreadsheets may drop. It also looks past apostrophes, so that a
// reader can always remove one.
func signsThatBeginCells[Text ~string | ~[]byte](text Text, otherSeparator rune) (signs []formulaSign) {
	var begins, inString, escaped bool
	for i, char := range string(text) {
		inString = inString != (char == '"' && !escaped)
		escaped = char == '\\' && !escaped
		switch {
		case char == otherSeparator, char == '\t', char == '\n', char == '\r':
			begins = true
		case !begins, char == '"', char == '\'', unicode.IsSpace(char):
		default:
			begins = false
			if strings.ContainsRune(formulaSigns, char) {
				signs = append(signs, formulaSign{i, char, inString})
			}
		}
	}
	return signs
}
