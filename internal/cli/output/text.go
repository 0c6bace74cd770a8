package output

import (
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
)

// OneLine escapes line breaks and control characters, so that s cannot be mistaken for several rows or keys.
func OneLine(s string) string {
	return Escape(strings.NewReplacer("\r", `\r`, "\n", `\n`, "\t", " ").Replace(s))
}

// Escape escapes the control characters in s, except newlines and tabs. Names, comments and logs come from other users,
// who must not be able to control the terminal.
func Escape(s string) string {
	control := func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }
	if !strings.ContainsFunc(s, control) {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		if control(r) {
			fmt.Fprintf(&b, `\x%02x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// Seconds formats a duration in seconds, such as "1h2m3s". It returns "" for 0.
func Seconds(n int64) string {
	if n == 0 {
		return ""
	}
	return (time.Duration(n) * time.Second).String()
}

// Milliseconds formats a duration in milliseconds, such as "1.5s".
func Milliseconds(n int64) string { return (time.Duration(n) * time.Millisecond).String() }

// YesNo formats b as "yes" or "no".
func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// Number formats n. It returns "" for 0.
func Number[T int | int64 | uint64](n T) string {
	if n == 0 {
		return ""
	}
	return strconv.FormatInt(int64(n), 10)
}

// Plural formats a count with its noun: "1 guest", "2 guests".
func Plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return strconv.Itoa(n) + " " + noun + "s"
}

// Enumerate joins words as in a sentence: "n1, n2 and n3".
func Enumerate(list []string) string {
	if len(list) < 2 {
		return strings.Join(list, "")
	}
	last := len(list) - 1
	return strings.Join(list[:last], ", ") + " and " + list[last]
}

// OrDefault returns value or, if it is empty, defaultValue marked as the default.
func OrDefault(value, defaultValue string) string {
	if value == "" {
		return defaultValue + " (default)"
	}
	return value
}

// ShellQuote quotes word for a shell if it contains special characters.
func ShellQuote(word string) string {
	if strings.ContainsAny(word, " ;&|<>()$`\\\"'*?#~=%") {
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return word
}

// TaskState returns "running" or the exit status of a task.
func TaskState(t model.Task) string {
	if t.End == 0 {
		return "running"
	}
	return t.ExitStatus
}
