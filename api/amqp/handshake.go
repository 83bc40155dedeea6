package amqp

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"leat/api"
	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// rabbitMQVersion is the RabbitMQ version that the broker advertises. Many clients also check the product name.
const rabbitMQVersion = "4.2.0"

func (s *Server) properties() codec.Table {
	able := codec.Table{}
	for _, name := range []string{
		"publisher_confirms", "exchange_exchange_bindings", "basic.nack", "consumer_cancel_notify", "connection.blocked",
		"consumer_priorities", "authentication_failure_close", "per_consumer_qos", "direct_reply_to",
	} {
		able = append(able, codec.Field{Name: name, Value: true})
	}
	return codec.Table{
		{Name: "capabilities", Value: able},
		{Name: "product", Value: "RabbitMQ"},
		{Name: "version", Value: rabbitMQVersion},
		{Name: "platform", Value: "Leat " + s.Version},
		{Name: api.CauseLogHeader, Value: string(s.LogID)},
		{Name: "information", Value: "This is Leat, which speaks the protocol of RabbitMQ."},
	}
}

// handshake performs the connection handshake.
func (c *connection) handshake() error {
	_ = c.conn.SetDeadline(time.Now().Add(handshakeTimeout)) // the next read reports any error
	var header [len(protocolHeader)]byte
	if _, err := io.ReadFull(c.conn, header[:]); err != nil {
		return err
	}
	if string(header[:]) != protocolHeader {
		_, _ = c.conn.Write([]byte(protocolHeader)) // tell the client which version is supported
		return errCleanClose
	}
	c.sendMethod(0, &codec.ConnectionStart{
		VersionMinor: 9, ServerProperties: c.server.properties(), Mechanisms: "PLAIN AMQPLAIN EXTERNAL", Locales: "en_US",
	})
	start, err := expectMethod[codec.ConnectionStartOK](c)
	if err != nil {
		return err
	}
	c.clientProperties = start.ClientProperties
	c.clientName, _ = c.clientProperties.Get("connection_name").(string)
	if err := c.logInWhileConnected(start.Mechanism, string(start.Response)); err != nil {
		return err
	}
	c.sendMethod(0, &codec.ConnectionTune{ChannelMax: maxChannels, FrameMax: maxFrameSize, Heartbeat: uint16(defaultHeartbeatInterval / time.Second)})
	tune, err := expectMethod[codec.ConnectionTuneOK](c)
	if err != nil {
		return err
	}
	if size := int(tune.FrameMax); size != 0 {
		if size < minFrameSize || size > maxFrameSize {
			return newFault(notAllowed, "frame_max=%d is not from %d to %d", size, minFrameSize, maxFrameSize)
		}
		c.frameMax, c.reader.FrameMax = size, size
	}
	open, err := expectMethod[codec.ConnectionOpen](c)
	if err != nil {
		return err
	}
	c.vhost = cmp.Or(open.VirtualHost, "/")
	if err := c.enterVHost(); err != nil {
		return err
	}
	_ = c.conn.SetDeadline(time.Time{})
	c.heartbeatInterval = time.Duration(tune.Heartbeat) * time.Second
	now := time.Now().UnixNano()
	c.out.lastWriteAt.Store(now)
	c.leasesExtendedAt.Store(now)
	c.sendMethod(0, &codec.ConnectionOpenOK{})
	return nil
}

// expectMethod reads the next method, which must be of type M.
func expectMethod[M any](c *connection) (m *M, err error) {
	frame, err := c.nextFrame()
	if err != nil {
		return nil, err
	}
	read, err := codec.Read(frame.Payload, nil)
	if _, closed := read.(*codec.ConnectionClose); closed {
		c.sendMethod(0, &codec.ConnectionCloseOK{})
		return nil, errCleanClose
	}
	m, ok := read.(*M)
	if err != nil || !ok || frame.Type != codec.FrameMethod || frame.Channel != 0 {
		return nil, newFault(commandInvalid, "the connection has not been opened yet")
	}
	return m, nil
}

// parseCredentials returns the name and the password in a SASL response. EXTERNAL has neither.
func parseCredentials(mechanism, response string) (name, password string, err error) {
	switch mechanism {
	case "PLAIN":
		parts := strings.SplitN(response, "\x00", 3)
		if len(parts) != 3 {
			return "", "", newFault(syntaxError, "the response of PLAIN must have a name and a password")
		}
		return parts[1], parts[2], nil
	case "AMQPLAIN":
		fields, err := codec.ReadFields([]byte(response))
		if err != nil {
			return "", "", newFault(syntaxError, "%v", err)
		}
		name, _ = fields.Get("LOGIN").(string)
		password, _ = fields.Get("PASSWORD").(string)
		return name, password, nil
	case "EXTERNAL":
		return "", "", nil
	default:
		return "", "", newFault(accessRefused, "the broker has no mechanism %q; use PLAIN, AMQPLAIN or EXTERNAL", mechanism)
	}
}

// logInWhileConnected is logIn for the handshake. A login may have to wait for others. That time does not count against
// the handshake's timeout, and the wait ends if the client leaves.
func (c *connection) logInWhileConnected(mechanism, response string) error {
	ctx, cancel := context.WithCancel(c.sessionCtx)
	defer cancel()
	_ = c.conn.SetDeadline(time.Time{}) // the next read reports any error
	var watcher sync.WaitGroup
	if c.reader.Waiting() {
		watcher.Go(func() {
			c.reader.ReadOnce() // before connection.tune, a client sends something only to close the connection
			cancel()
		})
	}
	defer func() {
		_ = c.conn.SetReadDeadline(time.Unix(1, 0)) // interrupts the watcher
		watcher.Wait()
		_ = c.conn.SetDeadline(time.Now().Add(handshakeTimeout))
	}()
	return c.logIn(ctx, mechanism, response)
}

// logIn authenticates the user as the HTTP API does. A password may also be a token.
func (c *connection) logIn(ctx context.Context, mechanism, response string) error {
	name, password, err := parseCredentials(mechanism, response)
	if err != nil {
		return err
	}
	var identity access.Identity
	if mechanism == "EXTERNAL" {
		identity, err = c.server.Access.IdentifyCertificate(c.conn)
	} else {
		identity, err = c.server.Access.IdentifyConnection(ctx, c.conn, name, password)
	}
	if hasCode(err, domain.Overloaded) || errors.Is(err, context.Canceled) { // the password may be correct
		return newFault(connectionForced, "too many logins are waiting to be verified; connect again")
	}
	if c.actor == "" { // set only once, because other goroutines read it later
		c.actor = actorOf(identity.User, c.clientName, c.conn)
	}
	if err == nil {
		err = c.server.Access.Check(identity, access.SignedIn, "")
	}
	if err != nil {
		c.server.Access.NoteConnection(c.conn, err, identity, c.actor, access.Denied{Route: "AMQP connection"})
		f, _ := faultOf(err)
		return newFault(accessRefused, "%s", f.text)
	}
	c.mu.Lock()
	c.identity = identity
	c.mu.Unlock()
	life, release := c.server.Access.Hold(c.sessionCtx, identity, access.SignedIn, "")
	stop := context.AfterFunc(life, func() {
		if c.sessionCtx.Err() != nil {
			return // the connection ended; access was not revoked
		}
		f, _ := faultOf(context.Cause(life))
		c.sendClose(newFault(connectionForced, "%s", f.text))
	})
	c.stopRevocationWatch = func() { stop(); release() }
	return nil
}

// actorOf names a client in the log: by the user, and the name that the client has given itself, or its host.
func actorOf(user, client string, conn net.Conn) string {
	if client == "" || !eventstore.IsLabel(client) {
		client, _, _ = net.SplitHostPort(conn.RemoteAddr().String())
	}
	if user != "" {
		client = user + "/" + client
	}
	for len(client) > eventstore.MaxLabel { // the name is only informational, so truncate it
		_, size := utf8.DecodeLastRuneInString(client)
		client = client[:len(client)-size]
	}
	return client
}

// updateSecret takes new credentials before the old ones expire.
func (c *connection) updateSecret(secret string) error {
	user := c.identity.User
	c.stopRevocationWatch()
	if err := c.logIn(c.sessionCtx, "PLAIN", "\x00"+user+"\x00"+secret); err != nil {
		return err
	}
	if c.identity.User != user {
		return newFault(notAllowed, "the new secret belongs to another user")
	}
	c.sendMethod(0, &codec.ConnectionUpdateSecretOK{})
	return nil
}
