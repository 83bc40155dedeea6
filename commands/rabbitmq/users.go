package rabbitmq

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"leat/commands"
	"leat/eventstore/spec"
)

func (c *converter) users() {
	if len(c.Users) == 0 {
		return
	}
	c.made.Users = map[string]spec.UserSettings{}
	for _, u := range c.Users {
		tags := strings.FieldsFunc(fmt.Sprint(u.Tags), func(r rune) bool { return strings.ContainsRune("[], ", r) })
		var made spec.UserSettings
		if slices.Contains(tags, "administrator") {
			made.Role = commands.RoleAdmin
		} else { // also with the tag monitoring, which does not allow to read messages
			made.Permissions = c.permissions(u.Name)
		}
		c.made.Users[u.Name] = made
		c.note("passwords are left out: make a token with leat token create", "user "+u.Name)
	}
}

// permissions returns the rights of a user. A pattern that matches everything stays one, and any other becomes the list
// of the channels that it matches now.
func (c *converter) permissions(user string) (list []spec.Permission) {
	rights := map[string][]string{}
	for _, p := range c.Permissions {
		if p.User != user {
			continue
		}
		for _, of := range []struct{ right, pattern string }{
			{commands.RightConfigure, p.Configure}, {commands.RightPublish, p.Write}, {commands.RightConsume, p.Read},
		} {
			for _, channels := range c.matching(p.VHost, of.pattern, user) {
				if !slices.Contains(rights[channels], of.right) {
					rights[channels] = append(rights[channels], of.right)
				}
			}
		}
	}
	for _, channels := range slices.Sorted(maps.Keys(rights)) {
		list = append(list, spec.Permission{Channels: channels, Rights: rights[channels]})
	}
	return list
}

// matching returns the patterns of Leat for a regular expression of RabbitMQ.
func (c *converter) matching(vhost, pattern, user string) (list []string) {
	all := slices.Contains([]string{".*", "^.*$", "^.*", ".*$"}, pattern)
	if all && !slices.ContainsFunc(slices.Collect(maps.Keys(c.names)), func(a address) bool { return a.vhost != vhost }) {
		return []string{"#"}
	}
	if all && vhost != "/" && !isPattern(vhost) {
		return []string{vhost + ".*.#"}
	}
	match, err := regexp.Compile(pattern)
	if err != nil {
		c.note("a permission was left out, because its pattern cannot be read", "user "+user)
		return nil
	}
	if pattern == "" {
		return nil // it matches only the empty name
	}
	for of, name := range c.names {
		switch {
		case name == "" || of.vhost != vhost || !match.MatchString(of.name):
		case isPattern(name):
			c.note("a permission was left out, because it would be one for other channels, too", fmt.Sprintf("%s %q", of.kind, name))
		default:
			list = append(list, name)
		}
	}
	if len(list) > 0 {
		c.note("permissions name the channels that there are now, because Leat has other patterns", "user "+user)
	}
	return list
}

// isPattern reports whether a permission with this name is also for channels with other names.
func isPattern(name string) bool {
	return slices.ContainsFunc(strings.Split(name, "."), func(word string) bool { return word == "*" || word == "#" })
}
