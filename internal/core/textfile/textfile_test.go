package textfile_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/textvariants"
)

func TestSectionsNormalizesEncodingAndWhitespace(t *testing.T) {
	const text = "dir: nas\n\tpath /mnt/Größe\n\n\tshared 1\n"
	for name, variant := range textvariants.All(text) {
		if got, err := textfile.Sections([]byte(variant)); err != nil || string(got) != text {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
}

func TestSettingsNormalizesSyntaxButNotFreeText(t *testing.T) {
	for in, want := range map[string]string{
		"":                              "",
		"  Memory : 64\t\n":             "memory: 64\n",
		"a: 1\n\ufeffb: 2":              "a: 1\nb: 2\n",
		"#Two\u00a0spaces  \n":          "#Two\u00a0spaces  \n",
		"[PENDING]\nName: Web\n":        "[PENDING]\nname: Web\n",
		"cipassword:\u00a0a\u00a0b\n":   "cipassword: a\u00a0b\n",
		"description: Gr\xf6\xdfe \n":   "description: Gr\xf6\xdfe\n",
		"ide2: nas:iso/Win\u201311\r\n": "ide2: nas:iso/Win\u201311\n",
	} {
		if got, err := textfile.Settings([]byte(in)); err != nil || string(got) != want {
			t.Errorf("%q: got %q, %v; want %q", in, got, err, want)
		}
	}
}

func TestDataThatIsNotTextIsRefused(t *testing.T) {
	for _, data := range []string{"\xff\xfe\x00\x00a\x00\x00\x00", "a: 1\n\xff\xfeb\x00:\x00", "\x7fELF\x00\x01"} {
		_, err := textfile.Decode([]byte(data))
		testutil.WantErrorWith(t, err, model.ErrInvalid, "save it as UTF-8")
	}
}

func TestExplainReportsLookalikeCharacterOnErrorLine(t *testing.T) {
	data := []byte("# “notes”\nnext–id: 5\nname: “web”\nname\xa0x\ncores：2\ncores: x\n")
	for line, want := range map[int]string{
		0: "line 2 contains the typographic dash", 3: "typographic quote “ (U+201C)", 4: "not UTF-8",
		5: "replace it with :",
	} {
		testutil.WantErrorWith(t, textfile.Explain(data, &model.InvalidError{Line: line}), model.ErrInvalid, want)
	}
	for _, err := range []error{&model.InvalidError{Line: 6}, model.ErrBusy} {
		if got := textfile.Explain(data, err); got.Error() != err.Error() {
			t.Errorf("an unrelated error became %v", got)
		}
	}
}

func FuzzSettings(f *testing.F) {
	for _, variant := range textvariants.All("#a\nmemory: 64\n") {
		f.Add([]byte(variant))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := textfile.Settings(data)
		if err != nil && !errors.Is(err, model.ErrInvalid) {
			t.Fatal(err)
		}
		if bytes.ContainsAny(got, "\r\x00") || len(got) > 0 && !strings.HasSuffix(string(got), "\n") {
			t.Errorf("got %q", got)
		}
	})
}
