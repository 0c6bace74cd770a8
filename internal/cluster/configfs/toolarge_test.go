package configfs

import (
	"strings"
	"testing"
)

func TestOversizedWriteDoesNotReplaceFile(t *testing.T) {
	p := newFixture(t)
	p.set("config/notes", "old\n")
	p.refused("head -c 600000 /dev/zero >notes", "File too large")
	p.refused("head -c 600000 /dev/zero >>notes", "File too large")
	p.refused("head -c 600000 /dev/zero >new", "File too large")
	p.refused("head -c 600000 /dev/zero >.notes.tmp && mv .notes.tmp notes", "File too large")
	if notes, created := p.get("notes"), p.get("new"); notes != "old\n" || created != "none" {
		t.Errorf("the store has %.20q and %.20q", notes, created)
	}
	if got := p.sh("cat .errors"); strings.Count(got, "a file is limited to 512 KiB") != 4 {
		t.Errorf("the reasons are\n%s", got)
	}
}

func TestOversizedFileCanShrinkButNotGrow(t *testing.T) {
	p := newFixture(t)
	p.set("config/notes", strings.Repeat("x", 600000))
	p.refused("head -c 1 /dev/zero >>notes", "File too large")
	p.sh("head -c 590000 /dev/zero >notes")
	p.sh("head -c 580000 /dev/zero >.notes.tmp && mv .notes.tmp notes")
	if got := len(p.get("notes")); got != 580000 {
		t.Errorf("the store has %d bytes", got)
	}
}
