package access

import (
	"slices"
	"strings"

	"leat/eventstore/spec"
)

// Rights is what a user may do.
type Rights struct {
	Role        string            `json:"role"`
	Permissions []spec.Permission `json:"permissions"`
	Claims      []string          `json:"claims"`
}

var channelRights = []string{spec.RightConfigure, spec.RightPublish, spec.RightConsume, spec.RightCancel, spec.RightRecover, spec.RightRead}

// rolesByRank lists the roles from the least to the most powerful. Each has the rights of those before it, except that an
// operator may not list users, as an auditor may.
var rolesByRank = []string{spec.RoleApplication, spec.RoleMonitor, spec.RoleAuditor, spec.RoleOperator, spec.RoleAdmin}

// rightsOfRole returns the rights that a role gives on every channel.
func rightsOfRole(role string) []string {
	switch role {
	case spec.RoleAdmin, spec.RoleOperator:
		return channelRights
	case spec.RoleAuditor:
		return []string{spec.RightRead}
	default:
		return nil
	}
}

// Within returns the part of r that limit has too, and whether that is less than r. The result never allows more than r. If two
// patterns overlap, and neither contains the other, their common channels are left out.
func (r Rights) Within(limit Rights) (_ Rights, less bool) {
	common := Rights{Role: r.Role, Permissions: []spec.Permission{}, Claims: []string{}}
	if r.Role == spec.RoleOperator && limit.Role == spec.RoleAuditor {
		common.Role = spec.RoleApplication
	} else if slices.Index(rolesByRank, limit.Role) < slices.Index(rolesByRank, r.Role) {
		common.Role = limit.Role
	}
	for _, claim := range r.Claims {
		if slices.Contains(limit.Claims, claim) {
			common.Claims = append(common.Claims, claim)
		}
	}
	less = common.Role != r.Role || len(common.Claims) < len(r.Claims)
	allowed := limit.permissionsWith(rightsOfRole(limit.Role))
	formerRole := slices.DeleteFunc(slices.Clone(rightsOfRole(r.Role)), func(right string) bool { return slices.Contains(rightsOfRole(common.Role), right) })
	for _, p := range r.permissionsWith(formerRole) {
		for _, right := range p.Rights {
			with := slices.DeleteFunc(slices.Clone(allowed), func(a spec.Permission) bool { return !slices.Contains(a.Rights, right) })
			if slices.ContainsFunc(with, func(a spec.Permission) bool { return contains(a.Channels, p.Channels) }) {
				common.allow(right, p.Channels)
				continue
			}
			less = true
			for _, a := range with {
				if contains(p.Channels, a.Channels) {
					common.allow(right, a.Channels)
				}
			}
		}
	}
	return common, less
}

// permissionsWith returns the permissions, and another one for some rights on all channels.
func (r Rights) permissionsWith(everywhere []string) []spec.Permission {
	return append(slices.Clip(r.Permissions), spec.Permission{Channels: "#", Rights: everywhere})
}

func (r *Rights) allow(right, channels string) {
	if i := slices.IndexFunc(r.Permissions, func(p spec.Permission) bool { return p.Channels == channels }); i < 0 {
		r.Permissions = append(r.Permissions, spec.Permission{Channels: channels, Rights: []string{right}})
	} else if p := &r.Permissions[i]; !slices.Contains(p.Rights, right) {
		p.Rights = append(p.Rights, right)
	}
}

// contains reports whether the pattern outer matches, word by word, whatever the pattern inner does.
func contains(outer, inner string) bool {
	words := strings.Split(inner, ".")
	matched := make([]bool, len(words)+1) // matched[n]: the words of outer so far contain the first n of inner
	matched[0] = true
	for word := range strings.SplitSeq(outer, ".") {
		next := make([]bool, len(matched))
		for n := range next {
			if word == "#" {
				next[n] = matched[n] || n > 0 && next[n-1]
			} else {
				next[n] = n > 0 && matched[n-1] && (word == words[n-1] || word == "*" && words[n-1] != "#")
			}
		}
		matched = next
	}
	return matched[len(words)]
}

// CommonVHostPermission returns what two permissions in a virtual host both allow. Regular expressions cannot be compared, so
// two different ones have nothing in common, unless one of them matches every name.
func CommonVHostPermission(p, limit spec.VHostPermission) spec.VHostPermission {
	matchesAll := func(pattern string) bool { return strings.TrimSuffix(strings.TrimPrefix(pattern, "^"), "$") == ".*" }
	common := func(own, limit string) string {
		switch {
		case own == limit || matchesAll(limit):
			return own
		case matchesAll(own):
			return limit
		default:
			return ""
		}
	}
	return spec.VHostPermission{Configure: common(p.Configure, limit.Configure), Write: common(p.Write, limit.Write), Read: common(p.Read, limit.Read)}
}
