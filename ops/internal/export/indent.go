package export

// indent joins pieces of JSON, and formats them as json.Indent does. It drops stray commas, so the
// caller can cut elements out of a list. No piece may end within a string.
//
// json.Indent would need the joined pieces, which are another copy of a large file.
func indent(pieces [][]byte) []byte {
	size := 0
	format(pieces, func(text []byte) { size += len(text) })
	out := make([]byte, 0, size)
	format(pieces, func(text []byte) { out = append(out, text...) })
	return out
}

func format(pieces [][]byte, write func([]byte)) {
	line, comma, colon := []byte("\n"), []byte(","), []byte(": ")
	var opened, separated bool // whether the previous token was an opening bracket, or a comma
	for _, text := range pieces {
		for len(text) > 0 {
			token := text[:tokenSize(text)]
			text = text[len(token):]
			switch token[0] {
			case ' ', '\t', '\r', '\n':
			case ',':
				separated = !opened
			case ':':
				write(colon)
			case '}', ']':
				if line = line[:len(line)-2]; !opened {
					write(line)
				}
				write(token)
				opened, separated = false, false
			default:
				if separated {
					write(comma)
				}
				if separated || opened {
					write(line)
				}
				write(token)
				if opened, separated = token[0] == '{' || token[0] == '[', false; opened {
					line = append(line, "  "...)
				}
			}
		}
	}
	write(line)
}

// tokenSize returns the length of the string at the start of a text, or 1 for anything else.
func tokenSize(text []byte) int {
	if text[0] != '"' {
		return 1
	}
	i := 1
	for ; text[i] != '"'; i++ {
		if text[i] == '\\' {
			i++
		}
	}
	return i + 1
}
