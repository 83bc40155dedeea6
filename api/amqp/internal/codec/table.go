package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
)

// Table has named values, in the order in which they came. The types of the values are bool, int8, uint8, int16, uint16,
// int32, uint32, int64, float32, float64, Decimal, string, []byte, Timestamp, []any, Table and nil.
type Table []Field

// Field is an entry of a Table.
type Field struct {
	Name  string
	Value any
}

// Decimal is Value / 10^Scale.
type Decimal struct {
	Scale uint8
	Value int32
}

// Timestamp is the number of seconds since 1970.
type Timestamp uint64

// Get returns the value with a name, or nil.
func (t Table) Get(name string) any {
	for _, f := range t {
		if f.Name == name {
			return f.Value
		}
	}
	return nil
}

// Delete removes the fields with a name.
func (t *Table) Delete(name string) {
	*t = slices.DeleteFunc(*t, func(f Field) bool { return f.Name == name })
}

// Set adds a field, replacing all existing fields with that name.
func (t *Table) Set(name string, value any) {
	t.Delete(name)
	*t = append(*t, Field{name, value})
}

const (
	maxDepth       = 32
	maxArrayLength = 8192
)

var (
	errTooDeep      = errors.New("a table has more than 32 levels")
	errArrayTooLong = errors.New("an array has more than 8192 values")
)

func (c *coder) table(v *Table) {
	if c.writing {
		c.writeLengthPrefixed(func() { c.writeFields(*v) })
	} else {
		*v = c.readTable(maxDepth)
	}
}

// writeLengthPrefixed prefixes the output of write with its length.
func (c *coder) writeLengthPrefixed(write func()) {
	c.long(new(uint32))
	begin := len(c.data)
	write()
	binary.BigEndian.PutUint32(c.data[begin-4:], uint32(len(c.data)-begin))
}

func (c *coder) writeFields(t Table) {
	for i := range t {
		c.shortstr(&t[i].Name)
		c.writeValue(t[i].Value)
	}
}

func (c *coder) readTable(depth int) (t Table) {
	if depth == 0 {
		c.fail(errTooDeep)
	}
	c.readLengthPrefixed(func() { t = append(t, c.readField(depth)) })
	return t
}

func (c *coder) readField(depth int) (f Field) {
	c.shortstr(&f.Name)
	f.Value = c.readValue(depth)
	return f
}

// readLengthPrefixed reads a length prefix, and calls entry until that many bytes are consumed.
func (c *coder) readLengthPrefixed(entry func()) {
	var size uint32
	c.long(&size)
	all := c.readBytes(int(size))
	rest := c.data
	c.data = all
	for c.err == nil && len(c.data) > 0 {
		entry()
	}
	c.data = rest
}

func (c *coder) fail(err error) {
	if c.err == nil {
		c.err = err
	}
}

func (c *coder) readArray(depth int) any {
	if depth == 0 {
		c.fail(errTooDeep)
	}
	array := []any{}
	c.readLengthPrefixed(func() {
		if len(array) == maxArrayLength {
			c.fail(errArrayTooLong)
			return
		}
		array = append(array, c.readValue(depth))
	})
	return array
}

// readValue reads a type tag and the value that follows it.
func (c *coder) readValue(depth int) any {
	var (
		kind uint8
		b    uint8
		s    uint16
		l    uint32
		ll   uint64
		text string
	)
	c.octet(&kind)
	switch kind {
	case 't':
		c.octet(&b)
		return b != 0
	case 'b':
		c.octet(&b)
		return int8(b)
	case 'B':
		c.octet(&b)
		return b
	case 's':
		c.short(&s)
		return int16(s)
	case 'u':
		c.short(&s)
		return s
	case 'I':
		c.long(&l)
		return int32(l)
	case 'i':
		c.long(&l)
		return l
	case 'l', 'L': // some clients tag 64-bit integers with L instead of l
		c.longlong(&ll)
		return int64(ll)
	case 'f':
		c.long(&l)
		return math.Float32frombits(l)
	case 'd':
		c.longlong(&ll)
		return math.Float64frombits(ll)
	case 'D':
		c.octet(&b)
		c.long(&l)
		return Decimal{b, int32(l)}
	case 'T':
		c.longlong(&ll)
		return Timestamp(ll)
	case 'S':
		c.longstr(&text)
		return text
	case 'x':
		c.longstr(&text)
		return []byte(text)
	case 'A':
		return c.readArray(depth - 1)
	case 'F':
		return c.readTable(depth - 1)
	case 'V':
		return nil
	}
	c.fail(fmt.Errorf("a table has a value of the unknown type %q", kind))
	return nil
}

func (c *coder) writeValue(value any) {
	kind := func(letter byte) { c.octet(&letter) }
	switch v := value.(type) {
	case nil:
		kind('V')
	case bool:
		kind('t')
		var b uint8
		if v {
			b = 1
		}
		c.octet(&b)
	case int8:
		kind('b')
		c.octet(new(uint8(v)))
	case uint8:
		kind('B')
		c.octet(&v)
	case int16:
		kind('s')
		c.short(new(uint16(v)))
	case uint16:
		kind('u')
		c.short(&v)
	case int32:
		kind('I')
		c.long(new(uint32(v)))
	case uint32:
		kind('i')
		c.long(&v)
	case int64:
		kind('l')
		c.longlong(new(uint64(v)))
	case float32:
		kind('f')
		c.long(new(math.Float32bits(v)))
	case float64:
		kind('d')
		c.longlong(new(math.Float64bits(v)))
	case Decimal:
		kind('D')
		c.octet(&v.Scale)
		c.long(new(uint32(v.Value)))
	case Timestamp:
		kind('T')
		c.longlong((*uint64)(&v))
	case string:
		kind('S')
		c.longstr(&v)
	case []byte:
		kind('x')
		c.longstr(new(string(v)))
	case []any:
		kind('A')
		c.writeLengthPrefixed(func() {
			for _, one := range v {
				c.writeValue(one)
			}
		})
	case Table:
		kind('F')
		c.table(&v)
	default:
		c.fail(fmt.Errorf("a table cannot have a %T", value))
	}
}

// ReadFields reads a table without its length.
func ReadFields(fields []byte) (t Table, err error) {
	c := coder{data: fields}
	for c.err == nil && len(c.data) > 0 {
		t = append(t, c.readField(maxDepth))
	}
	return t, c.err
}
