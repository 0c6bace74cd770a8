package iso9660_test

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/iso9660"
)

func TestFilesAreListedInISO9660AndJolietTrees(t *testing.T) {
	long := strings.Repeat("a line of text\n", 1000)
	img, err := iso9660.Image("config-2", []iso9660.File{
		{Path: "openstack/latest/user_data", Data: []byte(long)},
		{Path: "/openstack/content/0000", Data: []byte("auto lo\n")},
		{Path: "meta-data", Data: nil},
	})
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]string{
		"openstack/latest/user_data": long, "openstack/content/0000": "auto lo\n", "meta-data": "",
	}
	if diff := cmp.Diff(want, read(img, 17, joliet)); diff != "" {
		t.Errorf("Joliet (-want +got):\n%s", diff)
	}
	want = map[string]string{
		"OPENSTACK/LATEST/USER_DATA.": long, "OPENSTACK/CONTENT/0000.": "auto lo\n", "META_DATA.": "",
	}
	if diff := cmp.Diff(want, read(img, 16, func(b []byte) string { return string(b) })); diff != "" {
		t.Errorf("ISO 9660 (-want +got):\n%s", diff)
	}
	if label := strings.TrimRight(string(img[16*2048+40:][:32]), " "); label != "config-2" || len(img)%2048 != 0 {
		t.Errorf("label %q, %d bytes", label, len(img))
	}
}

func joliet(b []byte) string {
	var u []uint16
	for i := 0; i+1 < len(b); i += 2 {
		u = append(u, binary.BigEndian.Uint16(b[i:]))
	}
	return string(utf16.Decode(u))
}

// read lists the files below the root of one of the volume descriptors.
func read(img []byte, descriptor int, name func([]byte) string) map[string]string {
	files := map[string]string{}
	var walk func(record []byte, at string)
	walk = func(record []byte, at string) {
		start, size := binary.LittleEndian.Uint32(record[2:])*2048, binary.LittleEndian.Uint32(record[10:])
		data := img[start:][:size]
		if record[25]&2 == 0 {
			files[strings.TrimSuffix(at, ";1")] = string(data)
			return
		}
		for i := 0; data[0] != 0; i++ {
			if i > 1 { // the first two are the directory itself and its parent
				walk(data, strings.TrimPrefix(at+"/"+name(data[33:][:data[32]]), "/"))
			}
			data = data[data[0]:]
		}
	}
	walk(img[descriptor*2048+156:], "")
	return files
}

func TestOversizedLabelOrDirectoryIsRefused(t *testing.T) {
	many := map[string]iso9660.File{}
	for i := range 60 {
		name := strings.Repeat("x", i+1)
		many[name] = iso9660.File{Path: name}
	}
	if _, err := iso9660.Image("cidata", slices.Collect(maps.Values(many))); err == nil {
		t.Error("a directory of 60 long names does not fit in a sector")
	}
	if _, err := iso9660.Image("a label that is too long", nil); err == nil {
		t.Error("a label has 16 characters at most")
	}
}
