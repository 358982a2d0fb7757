package content

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/text/textfile"
)

// Replace returns body in the form in which it can replace old, in a message with this content type
// and encoding. body may already be compressed.
func Replace(contentType, encoding string, old, body []byte) ([]byte, error) {
	l := parseLabel(encoding)
	if l.unknown {
		if isText(body) && !isText(old) || json.Valid(body) && !json.Valid(old) {
			return nil, fmt.Errorf("its content encoding is %q, but the new body is plain text: encode that first", encoding)
		}
		return body, nil
	}
	if l.compression != "" {
		decoded, err := decompress(l.compression, body)
		if err == nil {
			body = decoded
		} else if sniff(body) != "" && !isText(body) {
			return nil, fmt.Errorf("the new body must be plain or %s, but %w", l.compression, err)
		}
	}
	decoded, _ := Decode(encoding, old)
	body, err := tidy(contentType, l, decoded, body)
	if err != nil || l.compression == "" {
		return body, err
	}
	return compress(l.compression, old, body)
}

// tidy converts a body that an editor has saved to plain UTF-8, if the message has that. It checks
// JSON, unless the old body has shown that the content type is not to be trusted.
func tidy(contentType string, l label, old, body []byte) ([]byte, error) {
	kind, parameters, _ := mime.ParseMediaType(contentType)
	declared := kind == "application/json" || strings.HasSuffix(kind, "+json")
	if charset := parseLabel(parameters["charset"]); l.legacy || charset.legacy || charset.unknown {
		return body, nil
	}
	checked := declared && (json.Valid(old) || hasMark(body))
	var err error
	switch {
	case declared && !isText(old) && !isText(body) && !hasMark(body): // for example encrypted
		return body, nil
	case declared, hasMark(body) && isText(old), isText(old) && isUTF16Document(body):
		if body, err = textfile.Decode(body); err != nil {
			return nil, fmt.Errorf("the new body: %w", err)
		}
		if len(body) == 0 {
			return nil, errors.New("the new body has no text")
		}
	}
	if !checked {
		return body, nil
	}
	if wrong, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(body, new(json.RawMessage))); ok {
		return nil, fmt.Errorf("its content type is %q, but line %d of the new body is not JSON: %w", contentType, textfile.Line(body, int(wrong.Offset)), wrong)
	}
	return body, nil
}

func isText(body []byte) bool { return utf8.Valid(body) && bytes.IndexByte(body, 0) < 0 }

// hasMark reports whether a body begins with a byte-order mark.
func hasMark(body []byte) bool {
	return slices.ContainsFunc([]string{"\ufeff", "\xff\xfe", "\xfe\xff", "\x00\x00\xfe\xff"}, func(mark string) bool { return bytes.HasPrefix(body, []byte(mark)) })
}

// isDocument reports whether a body is an object or a list in JSON.
func isDocument(body []byte) bool { return json.Valid(body) && bytes.ContainsAny(body, "{[") }

func isUTF16Document(body []byte) bool {
	text, err := textfile.Decode(body)
	return err == nil && !isText(body) && isDocument(text)
}

// compress encodes a body. Deflate gets the header of zlib, unless old is valid without it.
func compress(compression string, old, body []byte) ([]byte, error) {
	var out bytes.Buffer
	var w io.WriteCloser
	switch _, err := decompress(compression, old); {
	case compression == "gzip":
		w = gzip.NewWriter(&out)
	case sniff(old) == "" && (err == nil || errors.Is(err, errTooLarge)):
		w, _ = flate.NewWriter(&out, flate.DefaultCompression) // only a wrong level fails
	default:
		w = zlib.NewWriter(&out)
	}
	_, err := w.Write(body)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}
