package rootfs

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/ct/inroot"
)

const (
	// maxFile bounds a file that Sauh edits. The largest in practice is a hosts file with a block list.
	maxFile = 16 << 20
	// maxLines bounds the memory for a file's lines.
	maxLines = 500_000
	// maxEntries bounds a directory that Sauh lists.
	maxEntries = 10_000

	beginMarker = "# --- BEGIN SAUH ---"
	endMarker   = "# --- END SAUH ---"
)

// tree is a container's root file system.
type tree struct{ inroot.Root }

func ignoreFile(name string) string { return path.Join(path.Dir(name), ".pve-ignore."+path.Base(name)) }

// ignored reports whether the container's administrator has excluded a file from changes, with a .pve-ignore file
// beside it or in /etc.
func (t tree) ignored(name string) bool {
	return t.lexists(ignoreFile(name)) || t.lexists(ignoreFile("/etc/"+path.Base(name)))
}

// lexists is like Exists, but does not follow a final symbolic link.
func (t tree) lexists(name string) bool {
	_, err := t.Lstat(name)
	return err == nil
}

// edit replaces the lines of a file, unless it is ignored or stays the same. A missing file has no lines.
func (t tree) edit(name string, perm fs.FileMode, change func(old []string) []string) error {
	if t.ignored(name) {
		return nil
	}
	data, err := t.ReadFile(name, maxFile)
	old := string(data)
	if strings.Count(old, "\n") > maxLines {
		err = fmt.Errorf("%s has more than %d lines", name, maxLines)
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = nil
		if text := join(change(lines(old))); text != old {
			err = t.WriteFile(name, []byte(text), perm)
		}
	}
	if err != nil {
		return fmt.Errorf("%w; to leave this file unchanged, create %s in the container", err, ignoreFile(name))
	}
	return nil
}

// set is edit for a file whose whole content belongs to Sauh.
func (t tree) set(name string, content ...string) error {
	return t.edit(name, 0o644, func([]string) []string { return content })
}

// remove removes a file unless it is ignored.
func (t tree) remove(name string) error {
	if t.ignored(name) {
		return nil
	}
	return t.Remove(name)
}

// list returns the names in a directory, and none if it is missing.
func (t tree) list(dir string) ([]string, error) {
	names, err := t.Names(dir, maxEntries)
	if inroot.IsMissing(err) {
		return nil, nil
	}
	return names, err
}

func lines(text string) []string {
	if text == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(text, "\n"), "\n")
}

func join(lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return strings.Join(lines, "\n") + "\n"
}

// isMarker also accepts Proxmox VE's markers, so that Sauh takes over its blocks in an imported container.
func isMarker(line, marker string) bool {
	line = strings.TrimSpace(line)
	return line == marker || line == strings.Replace(marker, "SAUH", "PVE", 1)
}

// cutBlocks removes the managed blocks, which are the lines from beginMarker to endMarker, and returns the position of
// the first, or -1. Without an end marker, the lines are kept, because they may be the administrator's.
func cutBlocks(all []string) (rest []string, at int) {
	at, begin := -1, -1
	for _, line := range all {
		switch {
		case isMarker(line, beginMarker):
			begin = len(rest)
		case isMarker(line, endMarker) && begin >= 0:
			if at < 0 {
				at = begin
			}
			rest, begin = rest[:begin], -1
		default:
			rest = append(rest, line)
		}
	}
	return rest, at
}

// withBlock replaces the managed block, or appends one. keep filters the other lines; it may be nil.
func withBlock(old, block []string, keep func(line string) bool) []string {
	rest, at := cutBlocks(old)
	if at < 0 {
		at = len(rest)
	}
	kept := func(part []string) []string {
		return slices.DeleteFunc(part, func(line string) bool { return keep != nil && !keep(line) })
	}
	if len(block) > 0 {
		block = slices.Concat([]string{beginMarker}, block, []string{endMarker})
	}
	return slices.Concat(kept(rest[:at]), block, kept(rest[at:]))
}

// words returns the first words of a line, without a comment. The limit bounds the memory for a hostile line.
func words(line string) []string {
	line, _, _ = strings.Cut(line[:min(len(line), 4096)], "#")
	return strings.Fields(line)
}

// keyword is the first word of a line, or "".
func keyword(line string) string {
	if w := words(line); len(w) > 0 {
		return w[0]
	}
	return ""
}
