package access

import (
	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// Right is a bit set of the rights that a request requires. If several bits are set, any one of them suffices.
type Right uint16

// The first five rights and Cancel apply to channels and are granted by permissions. The others are granted by roles.
const (
	Configure Right = 1 << iota
	Publish
	Consume
	Recover
	Read
	Operate    // change the broker as a whole
	Administer // change users and tokens
	SignedIn   // a right that every authenticated user has
	Everyone   // needs no credentials
	Cancel     // cancel waiting messages; requests that need it accept Recover too
	Review     // see users, their rights and their tokens, without secrets
	Monitor    // get the metrics of all channels
)

// OnChannel is any right on a channel. Cancel satisfies it too.
const OnChannel = Configure | Publish | Consume | Recover | Read

// NameCause is the right that a publisher needs on a message's channel to name that message as a cause.
const NameCause = Consume | Read

// ForeignCause returns the error for a publisher who names a message as a cause without the right to consume or read
// its channel. It does not reveal whether the message exists.
func ForeignCause(id Identity) error {
	e := domain.NewError(api.Forbidden, "names a message that is in no channel that the user %s may read or consume", id.User)
	e.Field = "causedBy"
	return e
}

var rightNames = map[Right]string{
	Configure: spec.RightConfigure, Publish: spec.RightPublish, Consume: spec.RightConsume,
	Recover: spec.RightRecover, Read: spec.RightRead, Cancel: spec.RightCancel, Operate: "operate", Administer: "administer", Review: "review",
}

// String lists the names of the rights.
func (r Right) String() string {
	text := ""
	for one := Configure; one <= Review; one <<= 1 {
		if r&one != 0 && rightNames[one] != "" {
			if text != "" {
				text += " or "
			}
			text += rightNames[one]
		}
	}
	return text
}

// roleRights has the rights that a role gives on everything.
var roleRights = map[string]Right{
	spec.RoleAdmin:       OnChannel | Operate | Administer | Review | Monitor | SignedIn,
	spec.RoleOperator:    OnChannel | Operate | Monitor | SignedIn,
	spec.RoleAuditor:     Read | Review | Monitor | SignedIn,
	spec.RoleMonitor:     Monitor | SignedIn,
	spec.RoleApplication: SignedIn,
}

// user is a user with its rights.
type user struct {
	queries.User
	globalRights Right        // rights that apply everywhere
	permissions  []permission // rights on matching channels
}

type permission struct {
	pattern    eventstore.Pattern
	matchesAll bool // the pattern matches every name
	rights     Right
}

func compileUser(u queries.User) (*user, error) {
	made := &user{User: u, globalRights: roleRights[u.Role]}
	for _, p := range u.Permissions {
		pattern, err := eventstore.ParsePattern(p.Channels)
		if err != nil {
			return nil, err
		}
		one := permission{pattern: pattern, matchesAll: p.Channels == "#"}
		for right, name := range rightNames {
			for _, given := range p.Rights {
				if given == name {
					one.rights |= right
				}
			}
		}
		made.permissions = append(made.permissions, one)
	}
	return made, nil
}

// mergeUsers returns a user that has the rights of all these users, or nil if there are none.
func mergeUsers(name string, users []*user) *user {
	if len(users) == 0 {
		return nil
	}
	sum := &user{User: queries.User{Name: name}}
	for _, u := range users {
		if u.globalRights&^Review > sum.globalRights&^Review { // apart from Review, a role has the rights of all lower ones
			sum.Role = u.Role
		}
		sum.globalRights |= u.globalRights
		sum.permissions = append(sum.permissions, u.permissions...)
		sum.Permissions = append(sum.Permissions, u.Permissions...)
	}
	return sum
}

// hasRight reports whether the user has one of the rights on a channel. "" stands for all channels.
func (u *user) hasRight(need Right, channel string) bool {
	if need == OnChannel {
		need |= Cancel // the value of the exported constant cannot change
	}
	if u.globalRights&need != 0 {
		return true
	}
	for i := range u.permissions {
		p := &u.permissions[i]
		if p.rights&need != 0 && (p.matchesAll || channel != "" && p.pattern.Match(channel)) {
			return true
		}
	}
	return false
}
