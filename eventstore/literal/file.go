package literal

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Text returns the content of a text file without its byte order mark, converted to UTF-8 if the mark says UTF-16.
// Data without a mark is returned as it is. Damaged UTF-16 is an error.
func Text(data []byte) ([]byte, error) {
	// Every request comes through here, and the library copies. No mark begins with a lower byte.
	if len(data) == 0 || data[0] < 0xEF {
		return data, nil
	}
	text, _, err := transform.Bytes(newTextDecoder(), data)
	if err != nil {
		return nil, err
	}
	return text, nil
}

// maxInput is more than any setting, list or payload needs. It keeps a wrong file or an endless pipe from using up the memory.
const maxInput = 64 << 20

// ErrTooLong says that an input has more than 64 MiB.
var ErrTooLong = errors.New("the input has more than 64 MiB")

// ReadAll is io.ReadAll for what a user names as input. It fails with ErrTooLong instead of reading without end.
func ReadAll(r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxInput+1))
	if len(data) > maxInput {
		return nil, ErrTooLong
	}
	return data, err
}

// ReadLine is r.ReadBytes('\n') with the limit of ReadAll.
func ReadLine(r *bufio.Reader) (line []byte, err error) {
	for len(line) <= maxInput {
		part, err := r.ReadSlice('\n')
		line = append(line, part...)
		if !errors.Is(err, bufio.ErrBufferFull) {
			return line, err
		}
	}
	return nil, ErrTooLong
}

// ReadBytes is os.ReadFile with the limit of ReadAll.
func ReadBytes(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data, err := ReadAll(file)
	if errors.Is(err, ErrTooLong) {
		err = &os.PathError{Op: "read", Path: path, Err: err}
	}
	return data, err
}

// ReadFile returns the Text of a file, with the limit of ReadAll.
func ReadFile(path string) ([]byte, error) {
	data, err := ReadBytes(path)
	if err != nil {
		return nil, err
	}
	if data, err = Text(data); err != nil {
		return nil, &os.PathError{Op: "read", Path: path, Err: err}
	}
	return data, nil
}

// TextReader returns r as UTF-8 without a byte order mark, converting from UTF-16 if the mark indicates it. Damaged
// UTF-16 is a read error.
func TextReader(r io.Reader) io.Reader {
	return transform.NewReader(r, newTextDecoder())
}

// textDecoder fails where the library would put U+FFFD in the place of damaged UTF-16, and so change a payload unnoticed.
type textDecoder struct{ transform.Transformer }

func newTextDecoder() textDecoder { return textDecoder{unicode.BOMOverride(transform.Nop)} }

func (d textDecoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	nDst, nSrc, err = d.Transformer.Transform(dst, src, atEOF)
	if at := bytes.Index(dst[:nDst], []byte("\ufffd")); at >= 0 && !encodesTo(dst[:nDst], src[:nSrc]) {
		return at, nSrc, errors.New("the UTF-16 text has half a character")
	}
	return nDst, nSrc, err
}

// encodesTo reports whether source is text in UTF-8 or UTF-16. Source may begin with a mark.
func encodesTo(text, source []byte) bool {
	for _, order := range []unicode.Endianness{unicode.LittleEndian, unicode.BigEndian} {
		if encoded, err := unicode.UTF16(order, unicode.IgnoreBOM).NewEncoder().Bytes(text); err == nil && bytes.HasSuffix(source, encoded) {
			return true
		}
	}
	return bytes.HasSuffix(source, text)
}

// KeyPair is tls.LoadX509KeyPair for files that may have a byte order mark.
func KeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, certErr := ReadFile(certFile)
	key, keyErr := ReadFile(keyFile)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}
