package codec

// Properties are the properties of a message. A zero value means that the message does not have the property,
// unless Empty has its flag.
type Properties struct {
	ContentType, ContentEncoding string
	Headers                      Table
	DeliveryMode, Priority       uint8
	CorrelationID, ReplyTo       string
	Expiration, MessageID        string
	Timestamp                    uint64
	Type, UserID, AppID          string
	ClusterID                    string
	Empty                        uint16 // flags of the properties that are present even with a zero value
}

// Flags of properties.
const (
	HasContentType   uint16 = 1 << 15
	HasDeliveryMode  uint16 = 1 << 12
	allPropertyFlags uint16 = 0xfffc
)

// encodeOrDecode encodes or decodes the properties in wire order, skipping those that the has callback reports as absent. The
// callback is told whether the property has a value, which may decide its presence when encoding.
func (p *Properties) encodeOrDecode(c *coder, has func(set bool) bool) {
	text := func(v *string) {
		if has(*v != "") {
			c.shortstr(v)
		}
	}
	octet := func(v *uint8) {
		if has(*v != 0) {
			c.octet(v)
		}
	}
	text(&p.ContentType)
	text(&p.ContentEncoding)
	if has(p.Headers != nil) {
		c.table(&p.Headers)
	}
	octet(&p.DeliveryMode)
	octet(&p.Priority)
	text(&p.CorrelationID)
	text(&p.ReplyTo)
	text(&p.Expiration)
	text(&p.MessageID)
	if has(p.Timestamp != 0) {
		c.longlong(&p.Timestamp)
	}
	text(&p.Type)
	text(&p.UserID)
	text(&p.AppID)
	text(&p.ClusterID)
}

// ReadProperties reads a list of properties: the header frame from its flags on.
func ReadProperties(list []byte) (p Properties, err error) {
	c := coder{data: list}
	var flags uint16
	c.short(&flags)
	present := flags
	p.encodeOrDecode(&c, func(bool) bool {
		has := flags&(1<<15) != 0
		flags <<= 1
		return has
	})
	if c.err == nil && (flags != 0 || len(c.data) > 0) {
		c.err = errTrailingBytes
	}
	p.Empty = present &^ p.Flags()
	return p, c.err
}

// Flags returns a bit for each property that is present.
func (p *Properties) Flags() uint16 {
	flags := p.Empty & allPropertyFlags
	bit := HasContentType
	p.encodeOrDecode(nil, func(set bool) bool {
		if set {
			flags |= bit
		}
		bit >>= 1
		return false
	})
	return flags
}

// Append encodes the properties. It is the inverse of ReadProperties.
func (p *Properties) Append(b []byte) ([]byte, error) {
	flags := p.Flags()
	c := coder{data: b, writing: true}
	c.short(&flags)
	p.encodeOrDecode(&c, func(bool) bool {
		has := flags&(1<<15) != 0
		flags <<= 1
		return has
	})
	return c.data, c.err
}
