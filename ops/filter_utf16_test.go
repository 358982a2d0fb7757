package ops_test

import (
	"encoding/binary"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

var byteOrders = []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian}

func inUTF16(order binary.AppendByteOrder, text string) string {
	var encoded []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		encoded = order.AppendUint16(encoded, unit)
	}
	return string(encoded)
}

func withBody(contentType, body string) *ladder.Delivery {
	d := new(ladder.Delivery)
	d.ContentType = contentType
	d.Body = []byte(body)
	return d
}

// assertSearch checks that Text and Except both give a definite answer.
func assertSearch(t *testing.T, d *ladder.Delivery, text string, contained bool) {
	t.Helper()
	for filter, want := range map[ops.Filter]bool{{Text: text}: contained, {Except: text}: !contained} {
		selected, err := filter.CheckFailed(d)
		require.NoError(t, err, "%+v in %q", filter, d.Body)
		assert.Equal(t, want, selected, "%+v in %q", filter, d.Body)
	}
}

func TestFilterSearchesJSONInUTF16(t *testing.T) {
	t.Parallel()
	const document = `{"customer":17,"Name":"Müller","town":"K\u00f6ln","friends":["Иван","田中","😀"]}`
	for _, order := range byteOrders {
		for _, d := range []*ladder.Delivery{
			withBody("", inUTF16(order, document)),
			withBody("", inUTF16(order, "\ufeff"+document)),
			withBody("application/json; charset=utf-16", inUTF16(order, document)),
			withBody("application/json; charset=utf-16be", inUTF16(order, document)),
		} {
			for _, text := range []string{"17", `"Customer": 17`, "MÜLLER", "köln", "иван", "田中", "😀"} {
				assertSearch(t, d, text, true)
			}
			for _, text := range []string{"18", "Möller", "山田", "一"} { // 一 is N in the other byte order
				assertSearch(t, d, text, false)
			}
		}
	}
}

func TestFilterSearchesOtherTextInUTF16(t *testing.T) {
	t.Parallel()
	for _, order := range byteOrders {
		d := withBody("", inUTF16(order, "Иван has ordered  17 PENCILS"))
		for text, contained := range map[string]bool{"ИВАН": true, "ordered 17": true, "pencils": true, "18": false, "Анна": false} {
			assertSearch(t, d, text, contained)
		}
		assertSearch(t, withBody("", inUTF16(order, "\ufefforder 17")), "17", true)
	}
}

func TestFilterFindsTextThatIsEscapedInUTF16(t *testing.T) {
	t.Parallel()
	for _, order := range byteOrders {
		assertSearch(t, withBody("", inUTF16(order, `["\u003C\u003E"]`)), "<>", true)
	}
}

func TestFilterSearchesProtobuf(t *testing.T) {
	t.Parallel()
	d := withBody("application/x-protobuf", "\x08\x96\x01\x12\x06pencil\x18\x00")
	assertSearch(t, d, "PENCIL", true)
	assertSearch(t, d, "rubber", false)
	assertSearch(t, d, "17", false)
}

func TestFilterReportsMatchesInUTF16ThatMayBeChance(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ body, text string }{
		"fields of protobuf that are zero": {"\x08\x01\x30\x00\x38\x00", "08"},
		"ASCII that reads as Chinese":      {"\x12\x06pencil\x18\x00", "数据"},
		"the other byte order":             {inUTF16(binary.LittleEndian, "No"), "一"},
		"integers, or UTF-32":              {"1\x00\x00\x002\x00\x00\x003\x00\x00\x004\x00\x00\x00", "1234"},
		"a short text":                     {inUTF16(binary.BigEndian, "order 17"), " 17"},
	} {
		for _, filter := range []ops.Filter{{Text: c.text}, {Except: c.text}} {
			selected, err := filter.CheckFailed(withBody("", c.body))
			require.ErrorIs(t, err, ops.ErrUnsearchable, name)
			assert.False(t, selected, name)
		}
	}
}

func TestFilterIgnoresMisalignedUTF16(t *testing.T) {
	t.Parallel()
	// From the second byte on, the body spells "name".
	assertSearch(t, withBody("", inUTF16(binary.LittleEndian, "\u6e20\u6100\u6d00\u6500\u0100")), "name", false)
	assertSearch(t, withBody("", "pencils and pens"), "数据", false)
}

func TestExceptSparesDamagedUTF16(t *testing.T) {
	t.Parallel()
	text := inUTF16(binary.LittleEndian, "for Иван Smith")
	for _, body := range []string{text + "x", text + "\x00\x00", text + "\x3d\xd8", "\xff\xfe" + text + "x"} {
		assert.False(t, ops.Filter{Except: "smith"}.Failed(withBody("", body)), "%q", body)
		assert.False(t, ops.Filter{Except: "иван"}.Failed(withBody("", body)), "%q", body)
	}
}

func BenchmarkFilterEncodings(b *testing.B) {
	const item = `{"customer":17,"name":"Müller"},`
	for _, size := range []int{256, 1 << 20} {
		list := func(bytes int) string { return "[" + strings.Repeat(item, bytes/len(item)) + "0]" }
		noise := make([]byte, size)
		_, _ = rand.NewChaCha8([32]byte{}).Read(noise[1:])
		for _, c := range []struct{ name, body string }{
			{"UTF-8", list(size)},
			{"UTF-16", inUTF16(binary.LittleEndian, list(size/2))},
			{"marked", inUTF16(binary.LittleEndian, "\ufeff"+list(size/2))},
			{"protobuf", strings.Repeat("\x08\x96\x01\x12\x09a pencil.\x18\x00", size/16)},
			{"random", string(noise)},
		} {
			b.Run(c.name+"/"+strconv.Itoa(size), func(b *testing.B) {
				d := withBody("", c.body)
				b.ReportAllocs()
				for b.Loop() {
					ops.Filter{Text: `"customer": 18`}.Failed(d)
				}
			})
		}
	}
}
