package strict

import (
	"slices"
	"strings"

	yaml "go.yaml.in/yaml/v4"

	"leat/eventstore/domain"
)

// unrestrictedIfBlank lists the configuration settings that lift a restriction if left blank, each with that consequence. In a
// path, * matches any name or list item. Such blanks are rejected because they are usually mistakes: a pattern that
// begins with #, which YAML reads as a comment, or an unset template variable. An explicit null is accepted.
var unrestrictedIfBlank = []struct {
	path    []string
	meaning string
	harms   func(parent []mappingEntry, blank mappingEntry) bool // reports whether this blank value is an error; nil means always
}{
	{strings.Fields("links * match"), "the link would copy every message", nil},
	{strings.Fields("links * match *"), "the link would not select messages by it", isOnlyMatchCriterion},
	{strings.Fields("links * match headers *"), "the link would accept any value", isValueReadAsComment},
	{strings.Fields("points * match"), "the point would take every message", nil},
	{strings.Fields("points * match *"), "the point would not select messages by it", isOnlyMatchCriterion},
	{strings.Fields("points * match headers *"), "the point would accept any value", isValueReadAsComment},
	{strings.Fields("channels * policy producers"), "everybody could publish", nil},
	{strings.Fields("channels * amqp vhost"), "other virtual hosts could find the channel", nil},
	{strings.Fields("users * permissions * channels"), "the permission names no channels", nil},
	{strings.Fields("vhosts * policies * pattern"), "the policy would apply to every name", nil},
	{strings.Fields("vhosts * policies * applyTo"), "the policy would apply to all queues and exchanges", nil},
}

// isOnlyMatchCriterion reports whether the blank field is a match rule's only criterion. A rule with a type or headers
// may have a blank pattern, as templates often produce.
func isOnlyMatchCriterion(match []mappingEntry, blank mappingEntry) bool {
	return !slices.ContainsFunc(match, func(m mappingEntry) bool {
		value := resolveAlias(m.value)
		switch ofPattern := mappingKeyText(blank.key) == "pattern"; {
		case value.ShortTag() == "!!null":
			return false
		case mappingKeyText(m.key) == "type":
			needsIt := ofPattern && slices.Contains([]string{"exact", "topic"}, strings.ToLower(value.Value))
			return value.Value != "" && !needsIt
		case mappingKeyText(m.key) == "headers":
			return len(value.Content) > 0 || !ofPattern
		default:
			return mappingKeyText(m.key) != "mode"
		}
	})
}

// isValueReadAsComment distinguishes "color: #fff", whose value YAML reads as a comment, from a header that is left blank to
// match any value.
func isValueReadAsComment(_ []mappingEntry, blank mappingEntry) bool {
	comment := blank.key.LineComment + blank.value.LineComment
	return comment != "" && !strings.HasPrefix(comment, "# ")
}

// resolveAlias returns what an alias stands for, or else the node itself.
func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

func isBlank(n *yaml.Node) bool {
	n = resolveAlias(n)
	return n.Kind == yaml.ScalarNode && n.Value == "" && n.ShortTag() == "!!null"
}

// blankValueErrors returns an error for each blank YAML value that would lift a restriction, such as a link's filter.
func blankValueErrors(root *yaml.Node) (faults []domain.Error) {
	for _, rule := range unrestrictedIfBlank {
		(&yamlConverter{}).visit(root, rule.path, nil, func(names []string, parent []mappingEntry, m mappingEntry) {
			if len(faults) < maxReportedErrors && isBlank(m.value) && (rule.harms == nil || rule.harms(parent, m)) {
				faults = append(faults, domain.Error{
					Code: domain.InvalidField, Index: -1, Line: m.key.Line, Field: truncateName(strings.Join(names, ".")),
					Message: "is blank, so " + rule.meaning + `. Give it a value or remove it. A value that begins with # needs quotes, as in "#.paid"`,
				})
			}
		})
	}
	return faults
}

// visit runs the callback for each YAML mapping entry under n that matches path, where * is a wildcard. The names
// parameter holds the keys leading from the root to n.
func (t *yamlConverter) visit(n *yaml.Node, path, names []string, do func(names []string, parent []mappingEntry, m mappingEntry)) {
	n = resolveAlias(n)
	if n.Kind == yaml.SequenceNode && path[0] == "*" && len(path) > 1 {
		for _, item := range n.Content {
			t.visit(item, path[1:], names, do)
		}
	}
	if n.Kind != yaml.MappingNode {
		return
	}
	members := t.appendMembers(nil, n, map[string]bool{}, 0)
	for _, m := range members {
		switch name := mappingKeyText(m.key); {
		case path[0] != "*" && path[0] != name:
		case len(path) == 1:
			do(append(names, name), members, m)
		default:
			t.visit(m.value, path[1:], append(names, name), do)
		}
	}
}
