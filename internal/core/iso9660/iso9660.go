// Package iso9660 builds small CD images with a few files for a guest to read. The Joliet extension, which Linux,
// Windows and the BSDs support, preserves the names; the plain ISO 9660 tree has them in upper case.
//
// Each directory must fit in one sector. The package writes no dates or permissions, and cannot read images. The same
// files give the same bytes. Start reading with [Image].
package iso9660

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode/utf16"
)

// File is a file of an image.
type File struct {
	Path string // "openstack/latest/user_data"
	Data []byte
}

const (
	sector = 2048
	// Layout in sectors. ECMA-119 places the descriptors from sector 16 on.
	firstDescriptor = 16
	firstPathTable  = firstDescriptor + 3
	firstDirectory  = firstPathTable + 4
	// maxLabel is the maximum length of a Joliet volume label.
	maxLabel = 16
)

// Image returns a CD image with these files, padded to whole sectors. It fails if the label or a directory does not
// fit.
func Image(label string, files []File) ([]byte, error) {
	if label == "" || len(label) > maxLabel {
		return nil, fmt.Errorf("invalid ISO volume label %q; use 1 to %d characters", label, maxLabel)
	}
	root := newTree(files)
	dirs := root.directories()
	next := firstDirectory + 2*len(dirs)
	for _, d := range dirs {
		for _, f := range d.entries {
			if f.entries == nil {
				f.extent = next
				next += sectors(len(f.data))
			}
		}
	}
	img := make([]byte, next*sector)
	for i, names := range []naming{plain(), joliet()} {
		for n, d := range dirs {
			d.extent, d.number = firstDirectory+i*len(dirs)+n, n+1
		}
		if err := writeTree(img, dirs, names); err != nil {
			return nil, err
		}
		little, big := pathTables(dirs, names)
		at := firstPathTable + 2*i
		copy(img[at*sector:], little)
		copy(img[(at+1)*sector:], big)
		if len(little) > sector {
			return nil, fmt.Errorf("too many directories (%d) for a generated ISO image", len(dirs))
		}
		copy(img[(firstDescriptor+i)*sector:], descriptor(label, names, next, at, len(little), root))
	}
	copy(img[(firstDescriptor+2)*sector:], "\xffCD001\x01")
	for _, d := range dirs {
		for _, f := range d.entries {
			copy(img[f.extent*sector:], f.data)
		}
	}
	return img, nil
}

func sectors(bytes int) int { return (bytes + sector - 1) / sector }

// entry is a file or a directory.
type entry struct {
	name    string
	parent  *entry
	entries []*entry // of a directory, by name; nil for a file
	data    []byte
	extent  int // the first sector
	number  int // of a directory, in the path table
}

func newTree(files []File) *entry {
	root := &entry{entries: []*entry{}}
	root.parent = root
	for _, f := range files {
		dir, name := path.Split(path.Clean("/" + f.Path))
		d := root
		for part := range strings.FieldsFuncSeq(dir, func(r rune) bool { return r == '/' }) {
			d = d.child(part, []*entry{})
		}
		d.child(name, nil).data = f.Data
	}
	return root
}

// child finds or creates an entry of a directory.
func (e *entry) child(name string, entries []*entry) *entry {
	i, found := slices.BinarySearchFunc(e.entries, name, func(c *entry, name string) int {
		return cmp.Compare(c.name, name)
	})
	if !found {
		e.entries = slices.Insert(e.entries, i, &entry{name: name, parent: e, entries: entries})
	}
	return e.entries[i]
}

// directories returns e and all directories below it in breadth-first order, as the path table requires.
func (e *entry) directories() []*entry {
	all := []*entry{e}
	for i := 0; i < len(all); i++ {
		for _, c := range all[i].entries {
			if c.entries != nil {
				all = append(all, c)
			}
		}
	}
	return all
}

// naming is the name encoding of one of the two directory trees.
type naming struct {
	kind   byte   // of the volume descriptor
	escape string // escape sequence that selects the character set
	// spell encodes a file or directory name, and text a label or padding.
	spell func(name string, dir bool) []byte
	text  func(string) []byte
}

// plain allows upper-case letters, digits, '_' and one dot.
func plain() naming {
	return naming{kind: 1, text: func(s string) []byte { return []byte(s) }, spell: func(name string, dir bool) []byte {
		if dir {
			return []byte(capitals(name))
		}
		ext := path.Ext(name)
		return []byte(capitals(strings.TrimSuffix(name, ext)) + "." + capitals(strings.TrimPrefix(ext, ".")) + ";1")
	}}
}

// joliet keeps names unchanged.
func joliet() naming {
	return naming{kind: 2, escape: "%/E", text: utf16Text, spell: func(name string, dir bool) []byte {
		if !dir {
			name += ";1"
		}
		return utf16Text(name)
	}}
}

func capitals(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, strings.ToUpper(s))
}

func utf16Text(s string) []byte {
	var b []byte
	for _, u := range utf16.Encode([]rune(s)) {
		b = binary.BigEndian.AppendUint16(b, u)
	}
	return b
}

// writeTree writes the directories of one of the trees.
func writeTree(img []byte, dirs []*entry, names naming) error {
	for _, d := range dirs {
		b := slices.Concat(record([]byte{0}, d), record([]byte{1}, d.parent))
		for _, e := range d.entries {
			b = append(b, record(names.spell(e.name, e.entries != nil), e)...)
		}
		if len(b) > sector {
			return fmt.Errorf("directory %q has too many files for a generated ISO image", d.name)
		}
		copy(img[d.extent*sector:], b)
	}
	return nil
}

// record returns the directory record of an entry (ECMA-119, 9.1).
func record(name []byte, e *entry) []byte {
	size, flags := len(e.data), byte(0)
	if e.entries != nil {
		size, flags = sector, 2
	}
	b := make([]byte, 2, 64)
	b = append(b, both32(e.extent)...)
	b = append(b, both32(size)...)
	b = append(b, make([]byte, 7)...) // no date
	b = append(b, flags, 0, 0)
	b = append(b, both16(1)...)
	b = append(b, byte(len(name)))
	b = append(b, name...)
	if len(b)%2 == 1 {
		b = append(b, 0)
	}
	b[0] = byte(len(b))
	return b
}

// pathTables returns the path table in both byte orders.
func pathTables(dirs []*entry, names naming) (little, big []byte) {
	for _, d := range dirs {
		name := []byte{0}
		if d.parent != d {
			name = names.spell(d.name, true)
		}
		little = append(little, byte(len(name)), 0)
		little = binary.LittleEndian.AppendUint32(little, uint32(d.extent))
		little = binary.LittleEndian.AppendUint16(little, uint16(d.parent.number))
		big = append(big, byte(len(name)), 0)
		big = binary.BigEndian.AppendUint32(big, uint32(d.extent))
		big = binary.BigEndian.AppendUint16(big, uint16(d.parent.number))
		if len(name)%2 == 1 {
			name = append(name, 0)
		}
		little, big = append(little, name...), append(big, name...)
	}
	return little, big
}

// descriptor returns the volume descriptor for one of the trees (ECMA-119, 8.4 and 8.5).
func descriptor(label string, names naming, size, table, tableSize int, root *entry) []byte {
	b := make([]byte, sector)
	put := func(at int, data []byte) { copy(b[at:], data) }
	blank := func(from, to int) { put(from, bytes.Repeat(names.text(" "), (to-from)/len(names.text(" ")))) }
	put(0, append([]byte{names.kind}, "CD001\x01"...))
	blank(8, 72)
	put(40, names.text(label))
	put(80, both32(size))
	put(88, []byte(names.escape))
	put(120, both16(1))
	put(124, both16(1))
	put(128, both16(sector))
	put(132, both32(tableSize))
	put(140, binary.LittleEndian.AppendUint32(nil, uint32(table)))
	put(148, binary.BigEndian.AppendUint32(nil, uint32(table+1)))
	put(156, record([]byte{0}, root))
	blank(190, 813)
	for at := 813; at < 881; at += 17 {
		put(at, []byte("0000000000000000")) // no date
	}
	b[881] = 1
	return b
}

func both32(n int) []byte {
	return binary.BigEndian.AppendUint32(binary.LittleEndian.AppendUint32(nil, uint32(n)), uint32(n))
}

func both16(n int) []byte {
	return binary.BigEndian.AppendUint16(binary.LittleEndian.AppendUint16(nil, uint16(n)), uint16(n))
}
