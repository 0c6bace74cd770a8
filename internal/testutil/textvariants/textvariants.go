// Package textvariants writes a text in the ways that editors and other systems save it, for tests.
package textvariants

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// Encodings returns variants of text, by name, that differ only in encoding and line ends.
func Encodings(text string) map[string]string {
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	return map[string]string{
		"clean": text, "byte order mark": "\ufeff" + text, "CRLF": crlf, "CR": strings.ReplaceAll(text, "\n", "\r"),
		"no final newline":     strings.TrimSuffix(text, "\n"),
		"UTF-16LE":             toUTF16(binary.LittleEndian, "\ufeff"+crlf),
		"UTF-16BE":             toUTF16(binary.BigEndian, "\ufeff"+text),
		"UTF-16 without marks": toUTF16(binary.LittleEndian, text),
	}
}

// All returns the [Encodings] and variants with other whitespace.
func All(text string) map[string]string {
	all := Encodings(text)
	all["trailing spaces"] = strings.ReplaceAll(text, "\n", " \t\u00a0\n")
	all["no-break spaces"] = strings.ReplaceAll(text, " ", "\u00a0")
	all["zero-width spaces"] = strings.ReplaceAll(text, "\n", "\u200b\n")
	return all
}

func toUTF16(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}
