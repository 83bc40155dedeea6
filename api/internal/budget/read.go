package budget

import (
	"io"
)

// ReadAll reads r to its end, reserving memory from the budget before each allocation. size is the expected length, or
// -1 if unknown. The caller must limit both size and the actual length of r.
func (a *Account) ReadAll(r io.Reader, size int64) ([]byte, error) {
	if size < 0 {
		size = 511
	}
	if err := a.Take(size); err != nil {
		return nil, err
	}
	data := make([]byte, 0, size+1) // one spare byte, to detect EOF without growing
	for {
		n, err := r.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		switch {
		case err == io.EOF: // not errors.Is: a wrapped EOF means that the input was truncated
			return data, nil
		case err != nil:
			return nil, err
		case len(data) == cap(data):
			if err := a.Take(int64(len(data))); err != nil {
				return nil, err
			}
			data = append(make([]byte, 0, 2*len(data)), data...)
		}
	}
}
