package limits

import (
	"strings"
	"unicode/utf8"
)

const (
	// MaxErrorBytes bounds the text of an error.
	MaxErrorBytes = 4 << 10
	// maxWordBytes is more than a file name with its storage and directory.
	maxWordBytes = 512
	// shownWordBytes is what is left of a longer word.
	shownWordBytes = 100
)

// Shorten truncates an error message that quotes a huge input. It cuts the middle out of each very long word, and then
// out of the whole text, because the cause is at the start and the remedy at the end.
func Shorten(text string) string {
	if len(text) <= maxWordBytes {
		return text
	}
	var b strings.Builder
	for word := range strings.SplitAfterSeq(text, " ") {
		if len(word) > maxWordBytes {
			word = CutMiddle(word, shownWordBytes)
		}
		b.WriteString(word)
	}
	return CutMiddle(b.String(), MaxErrorBytes)
}

// CutMiddle replaces the middle of text with an ellipsis if it is longer than limit bytes.
func CutMiddle(text string, limit int) string {
	const ellipsis = "..." // ASCII, for the status line
	if len(text) <= limit {
		return text
	}
	head := (limit - len(ellipsis)) / 2
	tail := len(text) - head
	for head > 0 && !utf8.RuneStart(text[head]) {
		head--
	}
	for tail < len(text) && !utf8.RuneStart(text[tail]) {
		tail++
	}
	return text[:head] + ellipsis + text[tail:]
}
