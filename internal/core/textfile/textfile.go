// Package textfile cleans text that users write in editors, copy from web pages or save on other systems.
//
// It is applied where text enters Sauh, never to stored data, so parsers only have to know clean text, and whatever an
// earlier release stored is read as before. Cleaning never adds or removes a line, so line numbers in errors are those
// of the user's editor. Start reading at [Decode].
package textfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
)

const byteOrderMark = "\ufeff"

// Decode returns data as UTF-8 with LF line ends and without byte order marks. It changes nothing else, so it suits
// passwords. Data that is not text is an error that matches model.ErrInvalid.
func Decode(data []byte) ([]byte, error) {
	text := string(data)
	if order := utf16Order(data); order != nil {
		units := make([]uint16, len(data)/2)
		for i := range units {
			units[i] = order.Uint16(data[2*i:])
		}
		text = string(utf16.Decode(units))
	}
	if strings.ContainsRune(text, 0) && strings.ContainsRune(envLine.ReplaceAllString(text, ""), 0) {
		return nil, model.Errorf(model.ErrInvalid,
			"the text contains NUL bytes: it is binary, UTF-32 or partly UTF-16; save it as UTF-8")
	}
	text = strings.NewReplacer("\r\r\n", "\n", "\r\n", "\n", "\r", "\n").Replace(text)
	// Concatenated files have a mark at the start of each part.
	return []byte(strings.ReplaceAll("\n"+text, "\n"+byteOrderMark, "\n")[1:]), nil
}

// envLine matches the line of a container's configuration in which NUL separates the variables.
var envLine = regexp.MustCompile(`(?im)(^|\r)[ \t]*env[ \t]*:[^\r\n]*`)

// utf16Order returns the byte order of UTF-16 text, and nil for other data. Without a mark it recognizes text that
// starts and ends with ASCII characters.
func utf16Order(data []byte) binary.ByteOrder {
	n := len(data)
	switch {
	case n < 2 || n%2 != 0:
		return nil
	case bytes.HasPrefix(data, []byte{0xff, 0xfe}), data[1] == 0 && data[n-1] == 0:
		return binary.LittleEndian
	case bytes.HasPrefix(data, []byte{0xfe, 0xff}), data[0] == 0 && data[n-2] == 0:
		return binary.BigEndian
	}
	return nil
}

// Clean is [Decode] for a configuration file of any syntax. It also ends the last line, and outside of comments it
// replaces no-break and other Unicode spaces and drops invisible characters and trailing whitespace.
func Clean(data []byte) ([]byte, error) {
	return eachLine(data, func(line string) string { return line })
}

// Sections is [Clean] for a file such as storage.cfg, in which each line starts with a lower-case key.
func Sections(data []byte) ([]byte, error) { return eachLine(data, lowerKey) }

// Settings is [Sections] for a file of "key: value" lines that are not indented, such as a guest's configuration.
func Settings(data []byte) ([]byte, error) {
	return eachLine(data, func(line string) string {
		return spacedColon.ReplaceAllString(lowerKey(strings.TrimLeft(line, " \t")), "$1:")
	})
}

var (
	leadingKey  = regexp.MustCompile(`^[ \t]*[A-Za-z][\w-]*`)
	spacedColon = regexp.MustCompile(`^([\w-]+)[ \t]+:`)
	// freeText matches the start of the part of a line that is kept verbatim: a comment, description or secret.
	freeText = regexp.MustCompile(
		`(?i)(^|[\s\p{Zs}\p{Cf}])#|^[\s\p{Zs}]*(comment|description|client-key|env|token|\w*password)[:\s\p{Zs}]+`,
	)
)

func lowerKey(line string) string { return leadingKey.ReplaceAllStringFunc(line, strings.ToLower) }

func eachLine(data []byte, change func(string) string) ([]byte, error) {
	data, err := Decode(data)
	if err != nil {
		return nil, err
	}
	out := make([]byte, 0, len(data)+1)
	for line := range strings.Lines(string(data)) {
		syntax, free := splitFreeText(strings.TrimSuffix(line, "\n"))
		if line = PlainSpaces(syntax) + free; !strings.HasPrefix(line, "#") {
			line = change(strings.TrimRight(line, " \t"))
		}
		out = append(append(out, line...), '\n')
	}
	return out, nil
}

// KeepStored returns cleaned, the result of cleaning written, but restores the special spaces and invisible characters
// in lines that are unchanged from stored. They may be part of a path or a name that is in use.
func KeepStored(stored, written, cleaned []byte) []byte {
	decoded, _ := Decode(written) // it has been cleaned, so it is text
	old := map[string]bool{}
	for line := range strings.Lines(string(stored)) {
		old[strings.TrimSuffix(line, "\n")] = true
	}
	lines := strings.Split(string(cleaned), "\n")
	for i, line := range strings.Split(string(decoded), "\n") {
		if i < len(lines) && old[line] && PlainSpaces(line) != line {
			lines[i] = line
		}
	}
	return []byte(strings.Join(lines, "\n"))
}

func splitFreeText(line string) (syntax, free string) {
	if at := freeText.FindStringIndex(line); at != nil {
		return line[:at[1]], line[at[1]:]
	}
	return line, ""
}

// PlainSpaces replaces Unicode spaces by ASCII spaces and drops invisible characters. Invalid UTF-8 is kept.
func PlainSpaces(text string) string {
	var b strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		switch {
		case unicode.Is(unicode.Zs, r):
			b.WriteByte(' ')
		case !strings.ContainsRune("\u00ad\u200b\u200e\u200f\u2060\ufeff", r):
			b.WriteString(text[:size])
		}
		text = text[size:]
	}
	return b.String()
}

// Lookalike describes the first character of text that only looks like an ASCII character, with the remedy. It returns
// "" if there is none. Such characters are not replaced, because file names can contain them.
func Lookalike(text string) string {
	if !utf8.ValidString(text) {
		return "bytes that are not UTF-8; save the text as UTF-8"
	}
	for _, r := range text {
		switch {
		case r < utf8.RuneSelf:
		case unicode.Is(unicode.Quotation_Mark, r):
			return fmt.Sprintf(`the typographic quote %c (%U); remove it, or replace it with " or '`, r, r)
		case unicode.Is(unicode.Dash, r):
			return fmt.Sprintf("the typographic dash %c (%U); replace it with - or --", r, r)
		case unicode.Is(unicode.Zs, r):
			return fmt.Sprintf("a no-break or other special space (%U); replace it with a normal space", r)
		case unicode.Is(unicode.Cf, r):
			return fmt.Sprintf("an invisible character (%U); remove it", r)
		case r >= '！' && r <= '～':
			return fmt.Sprintf("the full-width character %c (%U); replace it with %c", r, r, r-'！'+'!')
		}
	}
	return ""
}

// Lookalikes describes the first few lines of data that have a [Lookalike] outside of comments.
func Lookalikes(data []byte) (out []string) {
	const most = 3
	for i, line := range strings.Split(string(data), "\n") {
		if text := describe(i+1, line); text != "" && len(out) < most {
			out = append(out, text)
		}
	}
	return out
}

func describe(number int, line string) string {
	syntax, _ := splitFreeText(line)
	if found := Lookalike(syntax); found != "" {
		return fmt.Sprintf("line %d contains %s", number, found)
	}
	return ""
}

// Explain adds the likely cause to err, an error about the content of data, if that is a [Lookalike].
func Explain(data []byte, err error) error {
	if !errors.Is(err, model.ErrInvalid) {
		return err
	}
	invalid := &model.InvalidError{}
	typed := errors.As(err, &invalid)
	for i, line := range strings.Split(string(data), "\n") {
		cause := describe(i+1, line)
		if cause == "" || invalid.Line > 0 && invalid.Line != i+1 {
			continue
		}
		if typed {
			return &model.InvalidError{Param: invalid.Param, Line: invalid.Line, Msg: invalid.Msg + " (" + cause + ")"}
		}
		return fmt.Errorf("%w (%s)", err, cause)
	}
	return err
}
