package management

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"strings"
	"sync"
	"time"

	"leat/api/internal/strict"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
)

const (
	maxBodyBytes = 8 << 20
	readTimeout  = time.Minute
)

// readBody returns the request body, which counts against the broker's memory budget until the request ends.
func (c *call) readBody() ([]byte, error) {
	size := c.r.ContentLength
	if size < 0 || size > maxBodyBytes {
		size = maxBodyBytes
	}
	if err := c.memoryAccount.Take(size); err != nil {
		return nil, err
	}
	control := http.NewResponseController(c.w)
	_ = control.SetReadDeadline(time.Now().Add(readTimeout)) // not every ResponseWriter supports deadlines
	body, err := io.ReadAll(io.LimitReader(c.r.Body, maxBodyBytes+1))
	_ = control.SetReadDeadline(time.Time{})
	if err != nil {
		return nil, invalidRequestError("The body is incomplete: %v.", err)
	} else if len(body) > maxBodyBytes {
		return nil, domain.NewError(domain.PayloadTooLarge, "The body has more than %d MiB.", maxBodyBytes>>20)
	}
	return body, c.memoryAccount.Take(strict.YAMLCost(body))
}

// readUpload returns the request body, or its field "file" if it is a form, as from curl -F.
func (c *call) readUpload() ([]byte, error) {
	body, err := c.readBody()
	if err != nil {
		return nil, err
	}
	_, parameters, _ := mime.ParseMediaType(c.r.Header.Get("Content-Type")) // the body is JSON unless the header says otherwise
	boundary := parameters["boundary"]
	if boundary == "" || json.Valid(body) {
		return body, nil
	}
	form := multipart.NewReader(bytes.NewReader(body), boundary)
	for {
		part, err := form.NextPart()
		if err != nil {
			return nil, invalidRequestError("The form needs the field file, as in curl -F file=@definitions.json.")
		}
		if part.FormName() != "file" {
			continue
		}
		file, err := io.ReadAll(part)
		if err != nil {
			return nil, invalidRequestError("The form is incomplete: %v.", err)
		}
		return file, nil
	}
}

// decodeBody reads the body, if there is one. As in RabbitMQ, unknown fields are ignored.
func (c *call) decodeBody(request any) error {
	body, err := c.readBody()
	if err != nil || len(body) == 0 {
		return err
	}
	if err := json.Unmarshal(body, request); err != nil {
		if line, fault := literal.JSONFault(body); fault != "" {
			return invalidRequestError("Line %d of the body is not JSON: %s.", line, fault)
		}
		return invalidRequestError("The body is invalid: %v.", err)
	}
	return nil
}

func (c *call) configureRequest() commands.ConfigureRequest {
	return commands.ConfigureRequest{Reader: c.Queries, Actor: c.actor(), Force: c.r.URL.Query().Get("force") == "true"}
}

// refreshAccess makes a change to users or virtual hosts take effect on this broker immediately.
func (c *call) refreshAccess() { _ = c.Access.Refresh(c.r.Context()) } // Refresh logs the error, and is retried

// editConfiguration passes the current configuration to the edit callback and applies the changes that it returns, in one
// transaction.
func (c *call) editConfiguration(edit func(current spec.Configuration) (spec.Configuration, error)) error {
	defer c.refreshAccess()
	return c.Commands.Amend(c.r.Context(), c.configureRequest(), edit)
}

// editVHost decodes the request body, and then applies edit to the virtual host named in the URL path.
func (c *call) editVHost(request any, edit func(v *spec.VHostSpec) error) error {
	if err := c.decodeBody(request); err != nil {
		return err
	}
	return c.editConfiguration(func(current spec.Configuration) (spec.Configuration, error) {
		v := current.VHosts[c.vhost].Clone()
		err := edit(&v)
		return spec.Configuration{VHosts: map[string]spec.VHostSpec{c.vhost: v}}, err
	})
}

func (c *call) deleteVHost() (any, error) {
	defer c.refreshAccess()
	if err := c.Commands.DeleteVHost(c.r.Context(), c.configureRequest(), c.vhost); err != nil {
		return nil, err
	}
	var closing sync.WaitGroup
	for _, k := range c.Connections() {
		if k.VHost == c.vhost {
			closing.Go(k.Close)
		}
	}
	closing.Wait()
	// Delete the virtual host a second time: its connections were still open during the first deletion, and may have
	// declared something since.
	err := c.Commands.DeleteVHost(c.r.Context(), c.configureRequest(), c.vhost)
	if errors.Is(err, &domain.Error{Code: domain.NotFound}) {
		err = nil
	}
	return nil, err
}

func (c *call) putVHost() (any, error) {
	var request rabbitmq.VHostDefinition
	return nil, c.editVHost(&request, func(v *spec.VHostSpec) error {
		v.DefaultQueueType = cmp.Or(strings.TrimPrefix(request.DefaultQueueType, "undefined"), v.DefaultQueueType)
		return nil
	})
}

func (c *call) putPolicy() (any, error) {
	var p struct {
		rabbitmq.PolicyDefinition
		Pattern *string `json:"pattern"`
	}
	return nil, c.editVHost(&p, func(v *spec.VHostSpec) error {
		if p.Pattern == nil {
			return invalidRequestError("A policy needs a pattern.")
		}
		v.Policies[c.nameInPath] = spec.VHostPolicy{Pattern: *p.Pattern, ApplyTo: p.ApplyTo, Priority: p.Priority, Definition: p.Definition}
		return nil
	})
}

func (c *call) putPermission() (any, error) {
	var p struct{ Configure, Write, Read *string }
	return nil, c.editVHost(&p, func(v *spec.VHostSpec) error {
		if p.Configure == nil || p.Write == nil || p.Read == nil {
			return invalidRequestError("A permission needs configure, write and read.")
		}
		v.Permissions[c.nameInPath] = spec.VHostPermission{Configure: *p.Configure, Write: *p.Write, Read: *p.Read}
		return nil
	})
}

func (c *call) deletePolicy() (any, error) {
	return nil, c.editVHost(new(any), func(v *spec.VHostSpec) error { return deleteOrNotFound(v.Policies, c.nameInPath) })
}

func (c *call) deletePermission() (any, error) {
	return nil, c.editVHost(new(any), func(v *spec.VHostSpec) error { return deleteOrNotFound(v.Permissions, c.nameInPath) })
}

func deleteOrNotFound[T any](from map[string]T, name string) error {
	if _, ok := from[name]; !ok {
		return notFoundError(name)
	}
	delete(from, name)
	return nil
}

// importDefinitions imports RabbitMQ definitions, and responds with notes on any differences. It refuses them if an exchange, a
// queue or a binding would be missing.
func (c *call) importDefinitions() (any, error) {
	body, err := c.readUpload()
	if err == nil {
		body, err = strict.Text(body)
	}
	if err != nil {
		return nil, err
	}
	var report rabbitmq.Report
	err = c.editConfiguration(func(current spec.Configuration) (to spec.Configuration, err error) {
		if to, report, err = rabbitmq.Import(body, c.vhost, current); err != nil {
			return to, invalidRequestError("Cannot read the definitions: %v.", strict.Explain(body, err))
		}
		if len(report.LeftOut) > 0 {
			return to, invalidRequestError("Nothing was imported, because Leat cannot convert %s. Replace or remove them; leat config import gives the reasons.",
				strings.Join(report.LeftOut, ", "))
		}
		return to, nil
	})
	if err != nil || report.Notes == nil {
		return nil, err
	}
	c.Logger.WarnContext(c.r.Context(), "definitions were imported with differences", "notes", report.Notes) // also log these warnings, because most tools ignore the response
	return object{"notes": report.Notes}, nil
}
