package strict

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"

	yaml "go.yaml.in/yaml/v4"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// parserErrorRewrites maps prefixes of common YAML parser errors to clearer messages.
var parserErrorRewrites = [][2]string{
	{"did not find expected key", "the indentation does not fit the lines above, or text follows a closing quote"},
	{"did not find expected '-'", "the indentation does not fit the list above"},
	{"mapping values are not allowed", "the line is indented too far, or a value has a colon and needs quotes"},
	{"could not find expected ':'", "a name lacks its colon"},
	{"did not find expected ','", "a comma or a closing bracket is missing"},
	{"did not find expected node content", "a value or a closing bracket is missing"},
	{"found unexpected end of stream", "a closing quote is missing"},
	{"found unknown escape character", "a backslash in double quotes begins an escape; use single quotes"},
	{"found character that cannot start any token", "a name or value begins with a character that is not allowed there"},
	{"did not find expected alphabetic or numeric character", "* or & is not followed by the name of an anchor"},
	{"unknown anchor", "* refers to an anchor that the file does not define"},
	{"found a tab character", "the indentation is wrong"},
	{"did not find expected <document start>", "text follows the end of the document"},
	{"no documents", "the file is empty"},
	{"expected single document", "the file has several documents; join them, without the line ---"},
}

// yamlSyntaxError makes the error for text that is not YAML.
func yamlSyntaxError(data []byte, err error) error {
	text := err.Error()
	line := 0
	if at, ok := errors.AsType[*yaml.LoadError](err); ok {
		text = at.Message
		line = at.Mark.Line
	}
	text = strings.TrimPrefix(text, "yaml: ")
	for _, words := range parserErrorRewrites {
		if strings.HasPrefix(text, words[0]) {
			text = words[1]
		}
	}
	refusal := domain.NewError(domain.InvalidRequest, "This is not YAML: %s.", text)
	if at, hint := syntaxErrorHint(data, line); hint != "" && at == line { // the parser describes only the consequence
		refusal.Message = fmt.Sprintf("This is not YAML. Line %d %s.", at, hint)
	} else if hint != "" {
		refusal.Message += fmt.Sprintf(" Line %d %s.", at, hint)
	}
	refusal.Line = line
	return refusal
}

var (
	// leadingReservedChar matches an unquoted value that starts with a character reserved by YAML, such as *.paid or @daily.
	// It does not match a valid alias such as *usual.
	leadingReservedChar = regexp.MustCompile(`(?:^-|[:,\[])\s*([@%]|\*(?:\W|$))`)
	// commentInBrackets matches an unquoted value such as #.paid inside brackets. YAML reads it as a comment, which
	// swallows the closing bracket.
	commentInBrackets = regexp.MustCompile(`[:,\[]\s+#[^\s].*[}\]]|[:,\[]\s+#\s*[,}\]]|\[#`)
	// quotedText matches a value in quotes, where any space is harmless.
	quotedText = regexp.MustCompile(`"[^"]*"|'[^']*'`)
)

// syntaxErrorHint scans the file up to the given line number for common mistakes that the YAML parser does not explain,
// including invisible characters. It returns the last one, with its line.
func syntaxErrorHint(data []byte, last int) (at int, hint string) {
	n := 0
	isJSON := bytes.HasPrefix(bytes.TrimSpace(data), []byte("{")) // JSON may be indented with tabs
	for line := range bytes.Lines(data) {
		n++
		line = bytes.TrimLeft(line, " ")
		switch space := literal.UnusualSpace(string(quotedText.ReplaceAll(line, nil))); {
		case n > last:
			return at, hint
		case bytes.HasPrefix(line, []byte("#")):
		case bytes.HasPrefix(line, []byte("\t")) && !isJSON:
			at, hint = n, "is indented with a tab; use spaces"
		case space != "":
			at, hint = n, "has "+space+"; use an ordinary space"
		case bytes.HasPrefix(line, []byte("//")):
			at, hint = n, "begins with //, but comments begin with #"
		case bytes.HasPrefix(line, []byte("```")), bytes.HasPrefix(line, []byte("~~~")):
			at, hint = n, "is a Markdown fence; remove it"
		case commentInBrackets.Match(line):
			at, hint = n, `has a value that begins with #, which starts a comment: put it in quotes, as in "#.paid"`
		case n == last && leadingReservedChar.Match(line):
			at, hint = n, fmt.Sprintf("has a value that begins with %c: put it in quotes", leadingReservedChar.FindSubmatch(line)[1][0])
		}
	}
	return at, hint
}

// withSpaceHint adds the cause to the error of a name or value that has an unusual space. YAML takes such a character for
// text, so a line that is indented with it is valid, but has another meaning.
func withSpaceHint(message, name string, at sourceLocation) string {
	line := at.line
	space := literal.UnusualSpace(name)
	if space == "" {
		line = at.value.Line
		space = literal.UnusualSpace(at.value.Value)
	}
	if space == "" {
		return message
	}
	return fmt.Sprintf("%s (line %d has %s; use an ordinary space)", strings.TrimSuffix(message, "."), line, space)
}
