// Package archtest enforces the import tables of docs/ARCHITECTURE.md and the rules that go with them.
package archtest

import (
	"encoding/json"
	"errors"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

const (
	root     = "../../.."
	module   = "sauh.dev/sauh/"
	internal = module + "internal/"
)

// pkg is a package of the module, without its tests.
type pkg struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	Imports    []string
	Deps       []string // direct and indirect imports
}

// name is the import path below internal, or the whole path for other packages.
func (p pkg) name() string { return strings.TrimPrefix(p.ImportPath, internal) }

func list(t *testing.T, pattern string) []pkg {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-json=ImportPath,Dir,GoFiles,Imports,Deps", pattern)
	dec := json.NewDecoder(strings.NewReader(string(testutil.Value(cmd.Output())(t))))
	var all []pkg
	for {
		var p pkg
		err := dec.Decode(&p)
		if errors.Is(err, io.EOF) {
			return all
		}
		testutil.Must(t, err)
		if len(p.GoFiles) > 0 {
			all = append(all, p)
		}
	}
}

// matches reports whether a package is one of the patterns, in which "x/..." includes x.
func matches(name string, patterns ...string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		dir, tree := strings.CutSuffix(pattern, "/...")
		return name == dir || tree && strings.HasPrefix(name, dir+"/")
	})
}

// supportsTests reports whether a package exists for tests.
func supportsTests(name string) bool {
	return strings.HasSuffix(name, "test") || matches(name, "testutil/...")
}

// eachImport calls f for each import between two packages of internal, except those of test support.
func eachImport(t *testing.T, f func(from, to string)) {
	t.Helper()
	for _, p := range list(t, internal+"...") {
		for _, imp := range p.Imports {
			if to, ok := strings.CutPrefix(imp, internal); ok && !supportsTests(p.name()) {
				f(p.name(), to)
			}
		}
	}
}

// table returns the cells of the table in docs/ARCHITECTURE.md that has this header.
func table(t *testing.T, header string) [][]string {
	t.Helper()
	page := testutil.Value(os.ReadFile(root + "/docs/ARCHITECTURE.md"))(t)
	_, rest, ok := strings.Cut(string(page), header+"\n")
	if !ok {
		t.Fatalf("docs/ARCHITECTURE.md has no table %q", header)
	}
	rest, _, _ = strings.Cut(rest, "\n\n")
	var rows [][]string
	for _, line := range strings.Split(rest, "\n")[1:] {
		rows = append(rows, strings.Split(line, "|")[1:])
	}
	return rows
}

// code returns the code spans of a cell.
func code(cell string) (names []string) {
	for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cell, -1) {
		names = append(names, m[1])
	}
	return names
}

func TestFoldersImportOnlyWhatTheTableAllows(t *testing.T) {
	allowed := map[string][]string{}
	for _, row := range table(t, "| Folder | Contents | May import |") {
		allowed[code(row[0])[0]] = code(row[2])
	}
	for _, dir := range testutil.Value(os.ReadDir(root + "/internal"))(t) {
		if _, ok := allowed[dir.Name()]; !ok {
			t.Errorf("internal/%s has no row in docs/ARCHITECTURE.md", dir.Name())
		}
	}
	eachImport(t, func(from, to string) {
		folder, _, _ := strings.Cut(from, "/")
		if !matches(to, slices.Concat([]string{"core/...", folder + "/..."}, allowed[folder], allowed[from])...) {
			t.Errorf("%s imports %s, which docs/ARCHITECTURE.md does not allow", from, to)
		}
	})
}

func TestAgentComponentsImportOnlyEarlierOnes(t *testing.T) {
	var order []string
	for _, row := range table(t, "| Folder | Layer | Components |") {
		for _, name := range code(row[2]) {
			order = append(order, path.Join("agent", code(row[0])[0], name))
		}
	}
	var components []string
	for _, p := range list(t, internal+"agent/...") {
		if p.name() != "agent" && !supportsTests(p.name()) {
			components = append(components, p.name())
		}
	}
	slices.Sort(components)
	if listed := slices.Sorted(slices.Values(order)); !slices.Equal(listed, components) {
		t.Fatalf("docs/ARCHITECTURE.md lists the components\n%v\nbut there are\n%v", listed, components)
	}
	order = append(order, "agent")
	eachImport(t, func(from, to string) {
		if i := slices.Index(order, from); i >= 0 && slices.Index(order, to) > i {
			t.Errorf("%s imports %s, which comes later in docs/ARCHITECTURE.md", from, to)
		}
	})
}

func TestPackageAgentStaysSmall(t *testing.T) {
	if files := list(t, internal+"agent")[0].GoFiles; len(files) > 15 {
		t.Errorf("package agent has %d files; give the new code a package of its own", len(files))
	}
}

func TestRulesWithinFolders(t *testing.T) {
	isDriver := func(name string) bool {
		return matches(name, "storage/dir", "storage/lvm", "storage/nfs", "storage/rbd", "storage/zfs")
	}
	isHandler := func(name string) bool { return path.Dir(name) == "api/server" && name != "api/server/render" }
	eachImport(t, func(from, to string) {
		for rule, broken := range map[string]bool{
			"components use only the wire types":     strings.HasPrefix(from, "agent/") && path.Dir(to) == "api",
			"wire types stand alone":                 from == "api" && matches(to, "api/..."),
			"the client does not link the server":    from == "api/client" && matches(to, "api/rest", "api/server/..."),
			"handler packages are independent":       isHandler(from) && (isHandler(to) || to == "api/server"),
			"drivers build only on dir":              isDriver(from) && isDriver(to) && to != "storage/dir",
			"fencing and HA know no driver":          matches(from, "agent/guests/...", "agent/ha/...") && isDriver(to),
			"only the root assembles these commands": from != "cli" && matches(to, "cli/daemon", "cli/lab"),
			"test support is for tests":              supportsTests(to),
		} {
			if broken {
				t.Errorf("%s imports %s, but %s", from, to, rule)
			}
		}
	})
}

func TestTheStartPathDependsOnNoHypervisor(t *testing.T) {
	for _, name := range []string{"agent/guests/guest", "agent/guests/lifecycle"} {
		for _, dep := range list(t, internal+name)[0].Deps {
			if matches(dep, internal+"vm/...", internal+"ct/lxc") {
				t.Errorf("%s depends on %s, directly or through another package", name, dep)
			}
		}
	}
}

func TestCoreIsPure(t *testing.T) {
	for _, p := range list(t, internal+"core/...") {
		for _, imp := range p.Imports {
			if matches(imp, "os/...", "net/...", "log/...", "syscall", "unsafe") &&
				!matches(imp, "net/netip", "net/url") {
				t.Errorf("%s imports %s", p.name(), imp)
			}
		}
	}
}

func TestEveryPackageHasAComment(t *testing.T) {
	for _, p := range list(t, module+"...") {
		doc := ""
		for _, f := range p.GoFiles {
			const mode = parser.PackageClauseOnly | parser.ParseComments
			doc += testutil.Value(parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, f), nil, mode))(t).
				Doc.Text()
		}
		if len(strings.Fields(doc)) < 10 {
			t.Errorf("%s: the package comment does not say what the package is: %q", p.name(), doc)
		}
	}
}
