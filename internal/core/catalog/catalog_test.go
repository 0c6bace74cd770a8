package catalog_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const base = "https://example.org/images/index"

var sha256, sha512 = strings.Repeat("ab", 32), strings.Repeat("cd", 64)

func TestAnIndexGetsDefaultsAndAbsoluteURLs(t *testing.T) {
	got, err := catalog.ParseIndex([]byte(`{"images": [
		{"name": "a:1", "kind": "qemu", "url": "a.raw.xz", "checksum-url": "/SUMS", "later": 1},
		{"name": "a:1", "kind": "lxc", "url": "http://other/a.tar.xz", "checksum": "SHA256:`+sha256+`"}]}`), base)
	testutil.Must(t, err)
	want := []catalog.Image{
		{
			Name: "a:1", Kind: "qemu", Title: "a:1", URL: "https://example.org/images/a.raw.xz",
			ChecksumURL: "https://example.org/SUMS", Format: "raw", Compression: "xz",
		},
		{
			Name: "a:1", Kind: "lxc", Title: "a:1", User: "root", URL: "http://other/a.tar.xz",
			Checksum: "sha256:" + sha256, Format: "tar.xz",
		},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestAWrongIndexIsRefused(t *testing.T) {
	const good = `"name": "a", "kind": "qemu", "url": "a.raw", "checksum-url": "s"`
	for fields, want := range map[string]string{
		`"name": "../a"`:                           "not an image name",
		`"kind": "vm"`:                             "use qemu or lxc",
		`"url": "file:///a.raw"`:                   "url",
		`"url": "a.img"`:                           "one of qcow2, raw, vmdk",
		`"user": "-oProxyCommand=x"`:               "not a login name",
		`"checksum-url": ""`:                       "either checksum or checksum-url",
		`"compression": "zip"`:                     "gz, bz2, xz, zst",
		`"checksum-url": "", "checksum": "md5:00"`: "sha256: or sha512:",
		`"title": "x"}, {` + good:                  "twice",
		"\n,":                                      "line 2",
	} {
		_, err := catalog.ParseIndex([]byte(`{"images": [{`+good+", "+fields+`}]}`), base)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", fields, err, want)
		}
	}
}

func TestAnApplianceIndexGivesShortNamesAndTheNewestVersionFirst(t *testing.T) {
	stanza := func(pkg, version, more string) string {
		return fmt.Sprintf("Package: %s\nVersion: %s\nType: lxc\nOS: linux\nSection: system\nsha512sum: %s\n%s\n\n",
			pkg, version, sha512, more)
	}
	text := "Package: pve-web-news\nDescription: News\n  text\n\n" +
		stanza("debian-13-standard", "13.9-1", "Location: system/old.tar.zst") +
		stanza("debian-13-standard", "13.10-1",
			"Location: system/new.tar.zst\nDescription: Debian\n A small\n system.") +
		stanza("debian-13-standard", "14", "Location: arm.tar.zst\nArchitecture: arm64") +
		stanza("rockylinux-9-default", "1", "Location: http://other/r.tar.xz\nInfopage: https://linuxcontainers.org") +
		stanza("turnkey-wiki", "18.0-1", "Architecture: amd64")
	images, err := catalog.ParseAplinfo([]byte(text), base)
	testutil.Must(t, err)
	var got []string
	for _, i := range images {
		got = append(got, fmt.Sprintf("%s %s %t %q", i.Name, i.URL, i.NoSSH, i.Fields["description"]))
	}
	want := []string{
		`debian:13 https://example.org/images/system/new.tar.zst false "A small system."`,
		`debian:13 https://example.org/images/system/old.tar.zst false ""`,
		`rocky:9 http://other/r.tar.xz true ""`,
		`turnkey-wiki https://example.org/images/system/linux-turnkey-wiki_18.0-1_amd64.tar.gz false ""`,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	for text, want := range map[string]string{
		"<html>": "line 1", "": "empty", "Package: a\nPackage: b\n": "repeats",
		"Package: a\nVersion: 1\nType: lxc\nOS: a\nmd5sum: 00\n": "sha512sum",
	} {
		_, err := catalog.ParseAplinfo([]byte(text), base)
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
	}
}

func TestThePublishersChecksumFormatsAreRead(t *testing.T) {
	other := strings.Repeat("0", 64)
	for text, want := range map[string]string{
		other + "  a.qcow2.json\n" + sha512 + "  a.qcow2\n":                 "sha512:" + sha512, // Debian
		other + " *ba.qcow2\r\n" + sha256 + " *a.qcow2\r\n":                 "sha256:" + sha256, // Ubuntu
		"# a.qcow2: 5 bytes\nSHA256 (a.qcow2) = " + strings.ToUpper(sha256): "sha256:" + sha256, // Rocky Linux
		sha512 + "\n":                "sha512:" + sha512, // Alpine
		sha256 + "  b.qcow2\n":       "",
		sha256[:32] + "  a.qcow2\n":  "",
		sha256 + "\n" + other + "\n": "",
	} {
		if got, _ := catalog.FindChecksum([]byte(text), "a.qcow2"); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestTheBuiltinImagesAreValidAndUseHTTPS(t *testing.T) {
	for _, s := range catalog.Builtin() {
		if s.HasIndex() {
			if s.Key == nil {
				t.Errorf("%s has no key", s.Name)
			}
			continue
		}
		for _, i := range s.Images {
			if err := i.Validate(); err != nil || i.Source != s.Name || !strings.HasPrefix(i.ChecksumURL, "https://") {
				t.Errorf("%+v: %v", i, err)
			}
		}
	}
}

func TestConfiguredSourcesPrecedeTheBuiltinOnes(t *testing.T) {
	builtin := []catalog.Source{{Name: "debian"}, {Name: "rocky"}}
	got, err := catalog.ParseSources([]byte("builtin: rocky\n\tdisable\nbuiltin: later\n\tdisable\n"+
		"index: site\n\turl http://a/i\n\tkey AQI=\nbuilder: local\n"), builtin)
	testutil.Must(t, err)
	want := []catalog.Source{
		{Name: "site", Type: "index", URL: "http://a/i", Key: []byte{1, 2}},
		{Name: "local", Type: "builder"},
		{Name: "debian"},
		{Name: "rocky", Disabled: true},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	for text, want := range map[string]string{
		"index: a\n":                             "http or https",
		"index: a\n\turl http://joe:pw@a/i\n":    "login",
		"index: a\n\turl http://a/i\n\tkey\n":    "gpg --export",
		"index: a\n\turl http://a/i\n\tkye x\n":  "only these settings",
		"builder: a\n\turl http://a/ sid main\n": "without spaces",
		"builder: a\n\tdisable maybe\n":          "boolean",
		"builder: a_b\n":                         "not a source name",
		"builder: debian\n":                      "already exists",
		"ftp: a\n":                               "not a type",
	} {
		_, err := catalog.ParseSources([]byte(text), builtin)
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
	}
}

func TestCopyNameIsUniquePerImageAndSource(t *testing.T) {
	image := catalog.Image{Name: "a:1", Source: "site", Format: "tar.zst", Checksum: "sha256:" + sha256}
	name := image.CopyName()
	if name != "catalog_a_1_site_abababababababab.tar.zst" || !image.HasCopy(name) || !catalog.IsReserved(name) {
		t.Errorf("the copy is %s", name)
	}
	for _, other := range []catalog.Image{
		{Name: "a", Source: "site"}, {Name: "a:1", Source: "debian"}, {Name: "a", Source: "1"},
	} {
		if other.HasCopy(name) {
			t.Errorf("%+v claims %s", other, name)
		}
	}
}
