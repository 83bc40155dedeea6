package rabbitmq

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"leat/eventstore/spec"
)

// ensureVHost returns the named virtual host in the configuration being built. On first use, it copies the host's current
// settings.
func (c *converter) ensureVHost(name string) spec.VHostSpec {
	if _, ok := c.result.VHosts[name]; !ok {
		c.result.VHosts[name] = c.current.VHosts[name].Clone()
	}
	return c.result.VHosts[name]
}

func (c *converter) importVHosts() {
	for _, v := range c.VHosts {
		c.setDefaultQueueType(v.Name, cmp.Or(v.Metadata.DefaultQueueType, v.DefaultQueueType))
		c.warnAboutLimits(v.Limits, "vhost "+v.Name)
	}
}

// importSingleVHost imports the virtual host's own settings from an export of a single virtual host. If that host already
// exists, it keeps its default queue type.
func (c *converter) importSingleVHost() {
	name := c.targetVHost("")
	kind := c.VHostMetadata.DefaultQueueType
	if _, declared := c.current.VHosts[name]; !declared && (kind == quorum || kind == stream) {
		c.setDefaultQueueType(name, kind)
	}
	c.warnAboutLimits(c.VHostLimits, "vhost "+name)
	homeless := slices.ContainsFunc(slices.Concat(c.Queues, c.Exchanges), func(r Resource) bool { return r.VHost == "" }) ||
		slices.ContainsFunc(c.Policies, func(p PolicyDefinition) bool { return p.VHost == "" })
	if homeless && c.vhostOverride == "" && c.VHostName == "" {
		c.warn("go into /, where their policies apply to all queues; choose another with --vhost, or in the path of the request",
			"definitions without a virtual host")
	}
}

func (c *converter) setDefaultQueueType(vhost, kind string) {
	made := c.ensureVHost(vhost)
	switch kind {
	case quorum, stream:
		made.DefaultQueueType = kind
	case classic:
		made.DefaultQueueType = ""
	}
	c.result.VHosts[vhost] = made
}

func (c *converter) warnAboutLimits(limits any, about string) {
	object, _ := limits.(map[string]any)
	if list, _ := limits.([]any); len(object)+len(list) > 0 {
		c.warn("limits have no equivalent", about)
	}
}

func (c *converter) importPolicies() {
	for _, p := range c.Policies {
		about := warningLabel("policy", p.Name, p.VHost)
		definition := ParseArguments(p.Definition)
		for key, value := range definition {
			if rule := policyEntryError(key, value); rule != "" {
				c.warn(key+" was left out: "+rule, about)
				delete(definition, key)
			}
		}
		made := spec.VHostPolicy{Pattern: p.Pattern, ApplyTo: p.ApplyTo, Priority: p.Priority}
		made.Definition, _ = json.Marshal(definition) // cannot fail: the value was decoded from JSON
		if _, invalid := newPolicy(p.Name, made); invalid != nil {
			c.warn("was left out: "+invalid.Error(), about)
		} else {
			c.ensureVHost(c.targetVHost(p.VHost)).Policies[p.Name] = made
		}
	}
}

func (c *converter) importUsers() {
	users := map[string]spec.UserSettings{}
	for _, u := range c.Users {
		if _, exists := c.current.Users[u.Name]; exists {
			continue
		}
		about := "user " + u.Name
		var settings spec.UserSettings
		if u.Disabled {
			settings.Disabled = new(true)
		}
		for tag := range strings.FieldsFuncSeq(fmt.Sprint(u.Tags), func(r rune) bool { return strings.ContainsRune("[], ", r) }) {
			if tag == "administrator" { // map to Leat's admin role, since RabbitMQ administrators can grant themselves any right
				settings.Role = spec.RoleAdmin
				c.warn("is an administrator, with all rights in all virtual hosts", about)
			} else if u.Tags != nil && tag != "management" {
				c.warn("the tag "+tag+" was left out", about)
			}
		}
		users[u.Name] = settings
		c.result.Users = users
		c.warn("passwords are left out: make a token with leat token create", about)
		c.warnAboutLimits(u.Limits, about)
	}
	for _, p := range c.Permissions {
		_, listed := users[p.User]
		if _, exists := c.current.Users[p.User]; listed || exists {
			c.importPermission(p)
		} else {
			c.warn("was left out, because the user is missing", warningLabel("permission of", p.User, p.VHost))
		}
	}
}

func (c *converter) importPermission(p PermissionDefinition) {
	about := warningLabel("permission of", p.User, p.VHost)
	patterns := []string{p.Configure, p.Write, p.Read}
	for op := range patterns {
		patterns[op] = c.excludeTopicRestricted(p, Operation(op), patterns[op], about)
		if _, err := Compile(patterns[op]); err != nil {
			c.warn(Operation(op).String()+" was left out: "+err.Error(), about)
			patterns[op] = ""
		}
	}
	c.ensureVHost(c.targetVHost(p.VHost)).Permissions[p.User] = spec.VHostPermission{Configure: patterns[Configure], Write: patterns[Write], Read: patterns[Read]}
}

// excludeTopicRestricted narrows a permission pattern to exclude the exchanges on which a RabbitMQ topic permission restricts
// the user. Leat has no topic permissions, and ignoring them would give the user more access than before.
func (c *converter) excludeTopicRestricted(p PermissionDefinition, op Operation, pattern, about string) string {
	var excluded []string
	for _, t := range c.TopicPermissions {
		keys := []string{".*", t.Write, t.Read}[op]
		if t.User == p.User && t.VHost == p.VHost && pattern != "" && !slices.Contains([]string{".*", "^.*", "^.*$"}, keys) {
			excluded = append(excluded, regexp.QuoteMeta(t.Exchange))
			c.warn(op.String()+" excludes "+t.Exchange+", because topic permissions have no equivalent", about)
		}
	}
	if excluded == nil {
		return pattern
	}
	return "^(?!(?:" + strings.Join(excluded, "|") + ")$).*?(?:" + pattern + ")"
}
