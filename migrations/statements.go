package migrations

import (
	"regexp"
	"strings"
)

var (
	// tokenPattern finds what begins a comment, a string or a function body, and what ends a statement.
	tokenPattern = regexp.MustCompile(`--|/\*|'|\$[a-z_]*\$|;`)
	// statementSummaryPattern matches the beginning of a statement, up to the object that it is about.
	statementSummaryPattern = regexp.MustCompile(`^.*?\bleat(?:_core)?\.\w+`)

	metadataOnlyDDLPattern = regexp.MustCompile(`^(comment|grant|revoke|drop|create (or replace )?(function|procedure|view|(constraint )?trigger|type))\b`)
	// alterPattern captures the table and the actions.
	alterPattern = regexp.MustCompile(`^alter table (?:if exists )?(?:only )?(leat\.\w+) (.*)`)
	// tableScanActionPattern matches the actions that rewrite a table or check its rows. Other ones change only the catalog.
	tableScanActionPattern = regexp.MustCompile(`\b(set (un)?logged|set not null|alter (column )?\w+ (set data )?type|validate constraint|check|unique|` +
		`primary key|references|generated|(big|small)?serial|default (nextval|clock_timestamp|gen_random_uuid|random))\b`)
	tableReadPattern = regexp.MustCompile(`\b(?:from|join|using|update|index (?:\w+ )*?on) (?:only )?(leat\.\w+)`)
)

// splitStatements returns the statements of a script in lower case and on one line, without comments and the content
// of strings. Function bodies stay. The result only explains a dry run, and is never executed, so it needs no SQL parser.
func splitStatements(script string) (statements []string) {
	var statement strings.Builder
	body := "" // the tag that ends the current function body
	for rest := strings.ToLower(script) + "\n;"; ; {
		at := tokenPattern.FindStringIndex(rest)
		if at == nil {
			return statements
		}
		token := rest[at[0]:at[1]]
		statement.WriteString(rest[:at[0]] + " ")
		rest = rest[at[1]:]
		switch {
		case token == "--":
			_, rest, _ = strings.Cut(rest, "\n")
		case token == "/*":
			_, rest, _ = strings.Cut(rest, "*/")
		case token == "'":
			_, rest, _ = strings.Cut(rest, "'")
		case token == body:
			body = ""
		case body != "":
		case token != ";":
			body = token
		default:
			if words := strings.Fields(statement.String()); len(words) > 0 {
				statements = append(statements, strings.Join(words, " "))
			}
			statement.Reset()
		}
	}
}

// statementSummary shortens a statement to its kind and object, such as "create index runs_key on leat.queue_runs". It returns
// "" for one that changes nothing of interest.
func statementSummary(statement string) string {
	switch verb, _, _ := strings.Cut(statement, " "); verb {
	case "comment", "select", "set":
		return ""
	case "do", "with":
		return "run a script"
	}
	return statementSummaryPattern.FindString(statement)
}

// tablesReadBy returns the tables whose rows a statement may read or rewrite. It errs on the side of naming one.
func tablesReadBy(statement string) (tables []string) {
	if metadataOnlyDDLPattern.MatchString(statement) {
		return nil
	}
	if alter := alterPattern.FindStringSubmatch(statement); alter != nil {
		if tableScanActionPattern.MatchString(alter[2]) && !strings.HasSuffix(statement, " not valid") {
			return alter[1:2]
		}
		return nil
	}
	for _, match := range tableReadPattern.FindAllStringSubmatch(statement, -1) {
		tables = append(tables, match[1])
	}
	return tables
}
