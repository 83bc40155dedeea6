package codec

import (
	"encoding/binary"
	"errors"
	"math"
)

var (
	errTruncatedField = errors.New("the frame ends within a field")
	errStringTooLong  = errors.New("a text is longer than its length can say")
	errTrailingBytes  = errors.New("the frame goes on after the last field")
)

// coder reads or writes fields, one after another. After the first error, it does nothing more.
type coder struct {
	data       []byte // the remaining input when reading, the output so far when writing
	writing    bool
	bitsUsed   int // how many bits of the last octet are used; 0: the last field was not a bit
	packedBits byte
	err        error
}

// readBytes returns the next n bytes, or nil if there are fewer.
func (c *coder) readBytes(n int) []byte {
	c.bitsUsed = 0
	if c.err == nil && n > len(c.data) {
		c.err = errTruncatedField
	}
	if c.err != nil {
		return nil
	}
	taken := c.data[:n:n]
	c.data = c.data[n:]
	return taken
}

func (c *coder) octet(v *uint8) {
	if c.writing {
		c.bitsUsed = 0
		c.data = append(c.data, *v)
	} else if b := c.readBytes(1); b != nil {
		*v = b[0]
	}
}

func (c *coder) short(v *uint16) {
	if c.writing {
		c.bitsUsed = 0
		c.data = binary.BigEndian.AppendUint16(c.data, *v)
	} else if b := c.readBytes(2); b != nil {
		*v = binary.BigEndian.Uint16(b)
	}
}

func (c *coder) long(v *uint32) {
	if c.writing {
		c.bitsUsed = 0
		c.data = binary.BigEndian.AppendUint32(c.data, *v)
	} else if b := c.readBytes(4); b != nil {
		*v = binary.BigEndian.Uint32(b)
	}
}

func (c *coder) longlong(v *uint64) {
	if c.writing {
		c.bitsUsed = 0
		c.data = binary.BigEndian.AppendUint64(c.data, *v)
	} else if b := c.readBytes(8); b != nil {
		*v = binary.BigEndian.Uint64(b)
	}
}

// bit packs up to eight consecutive flags into an octet.
func (c *coder) bit(v *bool) {
	place := c.bitsUsed % 8
	switch {
	case c.writing:
		if place == 0 {
			c.data = append(c.data, 0)
		}
		if *v {
			c.data[len(c.data)-1] |= 1 << place
		}
	default:
		if place == 0 {
			bits := c.bitsUsed
			b := c.readBytes(1)
			if b == nil {
				return
			}
			c.bitsUsed = bits
			c.packedBits = b[0]
		}
		*v = c.packedBits&(1<<place) != 0
	}
	c.bitsUsed++
}

func (c *coder) shortstr(v *string) {
	if c.writing {
		if len(*v) > math.MaxUint8 {
			c.err = errStringTooLong
			return
		}
		c.bitsUsed = 0
		c.data = append(append(c.data, byte(len(*v))), *v...)
		return
	}
	var size uint8
	c.octet(&size)
	if b := c.readBytes(int(size)); b != nil && string(b) != *v { // strings often repeat, so avoid the allocation
		*v = string(b)
	}
}

func (c *coder) longstr(v *string) {
	if c.writing {
		size := uint32(len(*v))
		c.long(&size)
		c.data = append(c.data, *v...)
		return
	}
	var size uint32
	c.long(&size)
	if b := c.readBytes(int(size)); b != nil {
		*v = string(b)
	}
}
