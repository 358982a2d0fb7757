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
	"strings"
	"unicode/utf8"
)

// Replace encodes a new body so that it matches the message's content type, content encoding and
// old body. If the message is compressed, the new body can be passed compressed or uncompressed.
func Replace(contentType, encoding string, old, body []byte) ([]byte, error) {
	enc := parseEncoding(encoding)
	if enc.unknown || enc.utf16 {
		becomesText := IsText(body) && !IsText(old)
		becomesJSON := json.Valid(body) && !json.Valid(old)
		if becomesText || becomesJSON {
			return nil, fmt.Errorf("its content encoding is %q, but the new body is plain text: encode that first", encoding)
		}
		return body, nil
	}
	if enc.compression != "" {
		decoded, err := decompress(enc.compression, body)
		if err == nil {
			body = decoded
		} else if sniffCompression(body) != "" && !IsText(body) {
			return nil, fmt.Errorf("the new body must be plain or %s, but %w", enc.compression, err)
		}
	}
	decoded, _ := Decode(encoding, old)
	body, err := normalizeBody(contentType, enc, decoded, body)
	if err != nil || enc.compression == "" {
		return body, err
	}
	return compress(enc.compression, old, body)
}

// normalizeBody converts an edited body to UTF-8 without a byte-order mark, if the message is UTF-8
// text or JSON. For a JSON content type it also checks the new body's syntax, provided that the old
// body was valid JSON or the new body has a byte-order mark.
func normalizeBody(contentType string, enc contentEncoding, old, body []byte) ([]byte, error) {
	declared := declaresJSON(contentType)
	charset := parseEncoding(charsetOf(contentType))
	if enc.legacyCharset || charset.legacyCharset || charset.utf16 || charset.unknown {
		return body, checkKeepsCharset(charset, old, body)
	}
	checked := declared && (json.Valid(old) || hasBOM(body))
	var err error
	switch {
	case declared && !IsText(old) && !IsText(body) && !hasBOM(body): // both bodies are binary despite the JSON type, perhaps encrypted
		return body, nil
	case isMarkedUTF16(old) && isMarkedUTF16(body): // the consumer expects UTF-16
		return body, nil
	case declared, hasBOM(body) && IsText(old), isTextMessage(contentType, old):
		if body, err = FileText(body); err != nil {
			return nil, fmt.Errorf("the new body: %w", err)
		}
		if len(body) == 0 {
			return nil, errors.New("the new body has no text")
		}
	}
	if !checked {
		return body, nil
	}
	return body, CheckJSON(contentType, old, body)
}

// checkKeepsCharset checks the new body of a message that declares a character set other than
// UTF-8. It refuses a body that a consumer would misread, unless the old body shows that the
// declaration is wrong.
func checkKeepsCharset(charset contentEncoding, old, body []byte) error {
	const advice = "but the message declares another character set: pass a file in that character set"
	isUTF8 := func(text []byte) bool { return IsText(text) && !isASCII(text) }
	if charset.utf16 {
		isUTF8 = IsText
	}
	switch {
	case isUTF8(body) && !isUTF8(old):
		return errors.New("the new body is UTF-8, " + advice)
	case !charset.utf16 && isMarkedUTF16(body) && !isMarkedUTF16(old):
		return errors.New("the new body is UTF-16, " + advice)
	}
	return nil
}

// isTextMessage reports whether a message has UTF-8 text. Short binary bodies, such as protobuf,
// can be valid UTF-8 too, so the message needs a text type or must begin like JSON.
func isTextMessage(contentType string, body []byte) bool {
	declaresText := strings.HasPrefix(strings.ToLower(contentType), "text/")
	beginsLikeJSON := bytes.HasPrefix(body, []byte("{")) || bytes.HasPrefix(body, []byte("["))
	return IsText(body) && (declaresText || beginsLikeJSON)
}

func isASCII(text []byte) bool { return utf8.RuneCount(text) == len(text) }

func declaresJSON(contentType string) bool {
	kind, _, _ := strings.Cut(strings.ToLower(contentType), ";")
	kind = strings.TrimSpace(kind)
	return kind == "application/json" || strings.HasSuffix(kind, "+json")
}

// CheckJSON returns an error if a message's new body should be JSON but is not. JSON is expected if
// the content type declares it, or if the old body was a JSON object or array.
func CheckJSON(contentType string, old, body []byte) error {
	if !declaresJSON(contentType) && !isJSONDocument(old) {
		return nil
	}
	if wrong, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(body, new(json.RawMessage))); ok {
		return fmt.Errorf("the body must be JSON, but line %d has an error: %w", Line(body, int(wrong.Offset)), wrong)
	}
	return nil
}

// isJSONDocument reports whether a body is an object or a list in JSON.
func isJSONDocument(body []byte) bool { return json.Valid(body) && bytes.ContainsAny(body, "{[") }

// compress compresses body. Deflate data gets a zlib header, unless the old body was raw deflate.
func compress(compression string, old, body []byte) ([]byte, error) {
	var out bytes.Buffer
	var w io.WriteCloser
	switch _, err := decompress(compression, old); {
	case compression == "gzip":
		w = gzip.NewWriter(&out)
	case sniffCompression(old) == "" && (err == nil || errors.Is(err, errTooLarge)):
		w, _ = flate.NewWriter(&out, flate.DefaultCompression) // fails only for an invalid compression level
	default:
		w = zlib.NewWriter(&out)
	}
	_, err := w.Write(body)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}
