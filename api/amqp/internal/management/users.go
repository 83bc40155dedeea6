package management

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"leat/api"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func (c *call) users() (any, error) {
	users, err := c.Queries.Users(c.r.Context())
	if err != nil {
		return nil, err
	}
	var items []object
	for _, u := range users {
		items = append(items, mergeStructFields(rabbitmq.UserDefinition{Name: u.Name, Tags: userTagsOfRole(u.Role)}, object{"password_hash": ""})) // rabbitmqadmin 2 requires the field
	}
	return c.listResponse(items, "name")
}

// putUser creates or updates a user. It sets the password, or removes it if the request body has none. Of RabbitMQ's
// user tags, only "administrator" has an effect. "monitoring" is not mapped to Leat's auditor role, because that role
// could also read messages.
func (c *call) putUser() (any, error) {
	var r struct {
		rabbitmq.UserDefinition
		Password string
	}
	if err := c.decodeBody(&r); err != nil {
		return nil, err
	} else if r.PasswordHash != "" {
		return nil, invalidRequestError("RabbitMQ's password hashes are not supported: send the password. rabbitmqadmin 2 always sends a hash, " +
			"so use leat user create NAME --password instead, or leat user alter for an existing user.")
	} else if r.Tags == nil {
		return nil, invalidRequestError("A user needs tags, which may be empty.")
	}
	ctx := c.r.Context()
	role := spec.RoleApplication
	if slices.Contains(strings.FieldsFunc(fmt.Sprint(r.Tags), func(r rune) bool { return strings.ContainsRune("[], ", r) }), "administrator") {
		role = spec.RoleAdmin
	}
	defer c.refreshAccess()
	user, err := c.Queries.User(ctx, c.nameInPath)
	if errors.Is(err, &domain.Error{Code: domain.UserNotFound}) {
		c.responseStatus = http.StatusCreated
		_, err = c.Commands.CreateUser(ctx, c.actor(), commands.UserSpec{Name: c.nameInPath, Role: role, Password: r.Password})
		return nil, toBadRequest(err)
	} else if err != nil {
		return nil, err
	}
	var patch commands.UserPatch
	if (role == spec.RoleAdmin) != (user.Role == spec.RoleAdmin) {
		patch.Role = &role
	}
	if user.Password+r.Password != "" && !commands.CheckPassword(user.Password, r.Password) { // keep an unchanged password's hash: a new one would close the user's connections
		patch.Password = &r.Password
	}
	if patch == (commands.UserPatch{}) {
		return nil, nil
	}
	return nil, toBadRequest(c.Commands.AlterUser(ctx, c.actor(), c.nameInPath, patch))
}

// toBadRequest maps a validation error to status 400, as RabbitMQ does.
func toBadRequest(err error) error {
	if errors.Is(err, &domain.Error{Code: domain.InvalidField}) {
		problem, _ := api.ProblemOf(err)
		return invalidRequestError("%s", problem.Detail)
	}
	return err
}

func (c *call) deleteUser() (any, error) {
	defer c.refreshAccess()
	return nil, c.Commands.DeleteUser(c.r.Context(), c.actor(), c.nameInPath)
}
