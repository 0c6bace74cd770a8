package firewall_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/testutil/golden"
)

// nics returns the NICs of guest 100 in the tests.
func nics() []firewall.NIC {
	return []firewall.NIC{
		{Name: "net0", Tap: "tap100i0", Bridge: "vmbr0", MAC: "BC:24:11:00:00:01", ID: 0x101},
		{Name: "net1", Tap: "tap100i1", Bridge: "vmbr1", MAC: "BC:24:11:00:00:02", Tagged: true, ID: 0x102},
	}
}

func read(t *testing.T, kind firewall.Kind, path string) *firewall.File {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := firewall.Parse(kind, data)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return f
}

func TestGuestRulesetsMatchGoldenFiles(t *testing.T) {
	cluster := read(t, firewall.OfCluster, "testdata/cluster.fw")
	files, err := filepath.Glob("testdata/guest-*.fw")
	if err != nil || len(files) == 0 {
		t.Fatalf("no files: %v", err)
	}
	for _, file := range files {
		f := read(t, firewall.OfGuest, file)
		if err := firewall.Check(cluster, f); err != nil {
			t.Errorf("%s: %v", file, err)
			continue
		}
		guests := []firewall.Guest{{VMID: 100, File: f, NICs: nics()}}
		got := "# " + "the file as it is printed\n" + string(f.Bytes()) +
			"# in a kernel that follows connections in bridges\n" + firewall.Ruleset(cluster, guests,
			firewall.InBridge) +
			"# in another one\n" + firewall.Ruleset(cluster, guests, firewall.ByMark)
		golden.Check(t, strings.TrimSuffix(file, ".fw")+".golden", got)
	}
	golden.Check(t, "testdata/cluster.golden", string(cluster.Bytes()))
}

func TestPrintedFileParsesToSameContent(t *testing.T) {
	for _, c := range []struct {
		kind firewall.Kind
		file string
	}{{firewall.OfCluster, "testdata/cluster.fw"}, {firewall.OfGuest, "testdata/guest-web.fw"}} {
		f := read(t, c.kind, c.file)
		again, err := firewall.Parse(c.kind, f.Bytes())
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(f, again); diff != "" {
			t.Errorf("%s:\n%s", c.file, diff)
		}
	}
}

// Each block of the file is one invalid file, and the golden file has its error.
func TestInvalidLineIsRejectedWithReason(t *testing.T) {
	text, err := os.ReadFile("testdata/wrong.txt")
	if err != nil {
		t.Fatal(err)
	}
	cluster := read(t, firewall.OfCluster, "testdata/cluster.fw")
	var b strings.Builder
	for block := range strings.SplitSeq(string(text), "\n----\n") {
		kind, body, _ := strings.Cut(block, "\n")
		k := firewall.OfGuest
		if kind == "cluster.fw" {
			k = firewall.OfCluster
		} else if kind == "host.fw" {
			k = firewall.OfNode
		}
		f, err := firewall.Parse(k, []byte(body))
		switch {
		case err == nil && k != firewall.OfCluster:
			err = firewall.Check(cluster, f)
		case err == nil:
			err = firewall.Check(f, nil)
		}
		fmt.Fprintf(&b, "%s\n    %v\n\n", strings.TrimSpace(block), err)
		if err == nil {
			t.Errorf("this passes:\n%s", block)
		}
	}
	golden.Check(t, "testdata/wrong.golden", b.String())
}

func TestFilteringRequiresClusterGuestAndNICToEnableIt(t *testing.T) {
	parse := func(kind firewall.Kind, text string) *firewall.File {
		f, err := firewall.Parse(kind, []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	const on = "[OPTIONS]\nenable: 1\n"
	for _, c := range []struct {
		cluster, guest string
		nics           []firewall.NIC
		want           int
	}{
		{on, on, nics(), 1},
		{"", on, nics(), 0},
		{on, "", nics(), 0},
		{on, "[OPTIONS]\nenable: 0\n", nics(), 0},
		{on, on, nil, 0},
	} {
		got := firewall.Filtered(parse(firewall.OfCluster, c.cluster), []firewall.Guest{
			{VMID: 100, File: parse(firewall.OfGuest, c.guest), NICs: c.nics},
		})
		if len(got) != c.want {
			t.Errorf("cluster %q, guest %q, %d NICs: %d guests are filtered", c.cluster, c.guest, len(c.nics), len(got))
		}
	}
	if got := firewall.Filtered(parse(firewall.OfCluster, on), []firewall.Guest{
		{VMID: 100, NICs: nics()},
	}); len(got) != 1 {
		t.Error("a guest with an unreadable firewall file is unfiltered")
	}
}

// A valid file is still valid and equal after printing and parsing, and it compiles.
func FuzzFiles(f *testing.F) {
	for _, name := range []string{"cluster.fw", "guest-web.fw", "guest-names.fw"} {
		data, err := os.ReadFile("testdata/" + name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data, name == "cluster.fw")
	}
	f.Fuzz(func(t *testing.T, data []byte, isCluster bool) {
		kind := firewall.OfGuest
		if isCluster {
			kind = firewall.OfCluster
		}
		file, err := firewall.Parse(kind, data)
		if err != nil {
			return
		}
		again, err := firewall.Parse(kind, file.Bytes())
		if err != nil {
			t.Fatalf("%v in what was printed:\n%s", err, file.Bytes())
		}
		if diff := cmp.Diff(file, again); diff != "" {
			t.Fatal(diff)
		}
		cluster, guest := &firewall.File{Options: map[string]string{"enable": "1"}}, file
		if isCluster {
			cluster, guest = file, &firewall.File{Options: map[string]string{}}
		}
		if firewall.Check(cluster, nil) == nil && firewall.Check(cluster, guest) == nil {
			cluster.Options["enable"], guest.Options["enable"] = "1", "1"
			_ = firewall.Ruleset(cluster, []firewall.Guest{{VMID: 100, File: guest, NICs: nics()}}, firewall.ByMark)
			_ = firewall.NodeRuleset(cluster, firewall.Node{})
		}
	})
}

func TestRulesDoNotFillTheMemoryOfNodes(t *testing.T) {
	text := "[IPSET many]\n"
	for i := range 5000 {
		text += fmt.Sprintf("10.0.%d.%d\n", i/100, 2*(i%100))
	}
	text += "[RULES]\n"
	for i, want := range []bool{true, true, true, false} {
		text += "IN DROP -source +many\n"
		f, err := firewall.Parse(firewall.OfGuest, []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if err := firewall.Check(&firewall.File{}, f); (err == nil) != want {
			t.Errorf("%d rules with 5,000 addresses: %v", i+1, err)
		}
	}
}
