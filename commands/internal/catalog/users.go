package catalog

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"leat/commands/internal/access"
	"leat/commands/internal/check"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

var roles = []string{spec.RoleAdmin, spec.RoleOperator, spec.RoleAuditor, spec.RoleMonitor, spec.RoleApplication}

var rights = []string{spec.RightConfigure, spec.RightPublish, spec.RightConsume, spec.RightRecover, spec.RightRead, spec.RightCancel}

// UserSpec describes a new user.
type UserSpec struct {
	Name        string
	Role        string // default RoleApplication
	Password    string // "": the user has none
	Permissions []spec.Permission
	Claims      []string // OIDC claims, such as groups=platform; a token with any of them gets this user's rights
	Disabled    bool
	Token       *access.Secret // a token to make with the user; nil: none
}

// UserPatch changes a user. nil keeps a value.
type UserPatch struct {
	Role        *string
	Password    *string // "" removes the password
	Disabled    *bool
	Permissions *[]spec.Permission // replaces all permissions
	Claims      *[]string          // replaces all claims
}

// CreateUser creates a user, and returns the creation time. The first user must be an administrator who can log in.
func (d Declarations) CreateUser(ctx context.Context, actor string, declared UserSpec) (created time.Time, err error) {
	var f check.Faults
	if len(declared.Name) > maxUserNameLength || !userNamePattern.MatchString(declared.Name) {
		f.Invalid(-1, "name", userNameRule)
	}
	patch := UserPatch{
		Role: new(cmp.Or(declared.Role, spec.RoleApplication)), Password: &declared.Password, Disabled: &declared.Disabled,
		Permissions: &declared.Permissions, Claims: &declared.Claims,
	}
	changes := []Change{patch.encode(&f, changeRequest{"op": "create_user", "name": declared.Name})}
	if declared.Token != nil {
		changes = append(changes, createToken{User: declared.Name, Secret: *declared.Token})
	}
	r, err := firstResult(d.applyChanges(ctx, &f, actor, changes...))
	return r.userOrTokenCreatedAt, err
}

// AlterUser changes a user. A new password ends the sessions and tickets of the user.
func (d Declarations) AlterUser(ctx context.Context, actor, name string, patch UserPatch) error {
	var f check.Faults
	user := objectChange{op: "alter_user", name: name, notFoundCode: domain.UserNotFound}.encode(&f)
	_, err := d.applyChanges(ctx, &f, actor, patch.encode(&f, user))
	return err
}

// DeleteUser deletes a user with its permissions, tokens and sessions.
func (d Declarations) DeleteUser(ctx context.Context, actor, name string) error {
	_, err := d.Change(ctx, actor, objectChange{op: "delete_user", name: name, notFoundCode: domain.UserNotFound})
	return err
}

// maxUserNameLength is the maximum length of a user name. It leaves room for the client name in an actor (user/client).
const maxUserNameLength = 100

const userNameRule = "must be 1 to 100 letters, digits and any of . _ - @, the first one a letter or digit"

// A user name has no slash, because actors are logged as user/client.
var userNamePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]*$`)

// encode validates the patch, and adds it to a request.
func (p UserPatch) encode(f *check.Faults, r changeRequest) changeRequest {
	r["role"] = p.Role
	r["disabled"] = p.Disabled
	if p.Role != nil && !slices.Contains(roles, *p.Role) {
		f.Invalid(-1, "role", "must be one of %s", strings.Join(roles, ", "))
	}
	if p.Permissions != nil {
		checkPermissions(f, *p.Permissions)
		r["permissions"] = append([]spec.Permission{}, *p.Permissions...)
	}
	if p.Claims != nil {
		checkClaims(f, *p.Claims)
		r["claims"] = append([]string{}, *p.Claims...)
	}
	switch {
	case p.Password == nil:
	case *p.Password == "":
		r["hash"] = ""
	case len(*p.Password) < access.MinPassword || len(*p.Password) > access.MaxPassword:
		f.Invalid(-1, "password", "must have %d to %d bytes", access.MinPassword, access.MaxPassword)
	case f.Err() == nil:
		r["hash"] = access.HashPassword(*p.Password)
	}
	return r
}

// maxPermissions limits the permissions per user, because every request scans them.
const maxPermissions = 100

func checkPermissions(f *check.Faults, list []spec.Permission) {
	if len(list) > maxPermissions {
		f.Invalid(-1, "permissions", "may have %d items", maxPermissions)
	}
	seen := map[string]bool{}
	for i, p := range list {
		if !eventstore.IsName(p.Channels) {
			f.Invalid(i, "channels", "must be the name of a channel, where * stands for a word and # for any number of words, such as orders.#")
		}
		if seen[p.Channels] {
			f.Invalid(i, "channels", "is given twice: put all rights of the pattern into one item")
		}
		seen[p.Channels] = true
		if len(p.Rights) == 0 || slices.ContainsFunc(p.Rights, func(r string) bool { return !slices.Contains(rights, r) }) {
			f.Invalid(i, "rights", "must be some of %s", strings.Join(rights, ", "))
		}
	}
}

func checkClaims(f *check.Faults, list []string) {
	for i, claim := range list {
		if name, value, _ := strings.Cut(claim, "="); name == "" || value == "" || !eventstore.IsLabel(claim) {
			f.Invalid(i, "claims", "must be the name of a claim, = and its value, such as groups=platform, and "+eventstore.LabelRule)
		}
	}
}

// TokenSpec describes a new token.
type TokenSpec struct {
	User   string
	Secret access.Secret
	Label  string        // human-readable description
	TTL    time.Duration // 0: never expires
}

type createToken TokenSpec

func (c createToken) encode(f *check.Faults) changeRequest {
	f.Label("label", c.Label)
	if c.TTL < 0 {
		f.Invalid(-1, "ttl", "must be greater than 0s")
	}
	return changeRequest{
		"op": "create_token", "name": c.Secret.ID, "user": check.ToStorable(c.User), "digest": access.Digest(c.Secret),
		"label": c.Label, "ttl": intervalOrNull(c.TTL),
	}
}

// CreateToken makes a token for a user. It returns when the token was made, and when it expires.
func (d Declarations) CreateToken(ctx context.Context, actor string, spec TokenSpec) (created time.Time, expires *time.Time, err error) {
	r, err := firstResult(d.Change(ctx, actor, createToken(spec)))
	return r.userOrTokenCreatedAt, r.expiresAt, err
}

// RevokeToken revokes a token, and ends its sessions. It is idempotent.
func (d Declarations) RevokeToken(ctx context.Context, actor, id string) error {
	_, err := d.Change(ctx, actor, objectChange{op: "revoke_token", name: id, notFoundCode: domain.TokenNotFound})
	return err
}
