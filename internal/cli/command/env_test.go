package cli

import (
	"strings"
	"testing"
)

// Somebody who may write a comment does not get to write on the terminal of who reads it.
func TestNobodysTextCommandsTheTerminal(t *testing.T) {
	const evil = "nightly\x1b]0;root\x07\x1b[2J\u009b1A\rall is well"
	var out strings.Builder
	m := &Main{Stdout: &out, Stderr: &out}
	m.say("%s", evil)
	m.warn("2026-01-02 03:04:05.000 WARN: " + evil)
	m.warn("2026-01-02 03:04:05.000 NOTE: " + evil)
	table(&out, []string{"COMMENT"}, []string{evil})
	facts(&out, "Comment", evil)
	const shown = `nightly\x1b]0;root\x07\x1b[2J\x9b1A`
	if got := out.String(); strings.ContainsAny(got, "\x1b\x07\r\u009b") || strings.Count(got, shown) != 5 {
		t.Errorf("printed %q", got)
	}
	if got := plain("a\tb\nwürzig"); got != "a\tb\nwürzig" {
		t.Errorf("what is harmless became %q", got)
	}
}
