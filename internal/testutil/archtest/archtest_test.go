// Package archtest checks the architecture: who imports whom, and that every
// package says what it is. It has no code of its own.
package archtest

import (
	"encoding/json"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "sauh.dev/sauh/"

type listed struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	Deps       []string
	Imports    []string
}

func list(t *testing.T) []listed {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps=false", "-json=ImportPath,Dir,GoFiles,Deps,Imports", module+"...")
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var ps []listed
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p listed
		if err := dec.Decode(&p); err == io.EOF {
			return ps
		} else if err != nil {
			t.Fatal(err)
		}
		if len(p.GoFiles) > 0 {
			ps = append(ps, p)
		}
	}
}

func inside(pkg string, dirs ...string) bool {
	for _, d := range dirs {
		if p := module + d; pkg == p || strings.HasPrefix(pkg, p+"/") {
			return true
		}
	}
	return false
}

// rung is how high a package stands: core thinks ← drivers do one thing ← api says what it needs ← agent connects, client asks ← cli, lab and sim use it.
func rung(pkg string) int {
	switch {
	case inside(pkg, "internal/core"):
		return 0
	case inside(pkg, "internal/api"):
		return 2
	case inside(pkg, "internal/agent", "internal/api/client"):
		return 3
	case inside(pkg, "internal/cli", "internal/lab", "internal/sim", "cmd", "test"):
		return 4
	}
	return 1 // whatever is nothing else is a driver
}

func TestImportsPointDown(t *testing.T) {
	for _, p := range list(t) {
		for _, dep := range p.Deps {
			if strings.HasPrefix(dep, module) && rung(dep) > rung(p.ImportPath) {
				t.Errorf("%s depends on %s, which stands above it", p.ImportPath, dep)
			}
		}
	}
}

func TestTheArchitectureNamesEveryPackage(t *testing.T) {
	text, err := os.ReadFile("../../../docs/ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(text), "| package | is |")
	table, _, _ = strings.Cut(table, "\n\n")
	for _, p := range list(t) {
		name := strings.TrimPrefix(strings.TrimPrefix(p.ImportPath, module), "internal/")
		top, _, _ := strings.Cut(name, "/")
		if !strings.Contains(table, "`"+name+"`") && !strings.Contains(table, "`"+top+"` and below") && !strings.HasSuffix(name, "test") {
			t.Errorf("%s has no row in docs/ARCHITECTURE.md", name)
		}
	}
}

func TestCoreIsPure(t *testing.T) {
	banned := map[string]bool{"os": true, "net": true, "os/exec": true, "log": true, "log/slog": true, "syscall": true, "unsafe": true}
	for _, p := range list(t) {
		if !inside(p.ImportPath, "internal/core") {
			continue
		}
		for _, imp := range p.Imports {
			if banned[imp] || strings.HasPrefix(imp, "net/") && imp != "net/netip" && imp != "net/url" {
				t.Errorf("%s imports %s", p.ImportPath, imp)
			}
		}
	}
}

// But for those that mount a directory somewhere: their files are the business of dir.
func TestStorageDriversDoNotKnowOneAnother(t *testing.T) {
	root := module + "internal/storage/"
	mounts := []string{root + "nfs"}
	for _, p := range list(t) {
		if !strings.HasPrefix(p.ImportPath, root) {
			continue
		}
		for _, dep := range p.Deps {
			if dep == root+"dir" && slices.Contains(mounts, p.ImportPath) {
				continue
			}
			if strings.HasPrefix(dep, root) && dep != p.ImportPath && !strings.HasPrefix(p.ImportPath, dep) {
				t.Errorf("%s depends on %s", p.ImportPath, dep)
			}
		}
	}
}

func TestEveryPackageSaysWhatItIs(t *testing.T) {
	for _, p := range list(t) {
		doc := ""
		for _, f := range p.GoFiles {
			ast, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, f), nil, parser.PackageClauseOnly|parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			if ast.Doc != nil {
				doc += ast.Doc.Text()
			}
		}
		if len(strings.Fields(doc)) < 10 {
			t.Errorf("%s: the package comment does not say what it is: %q", p.ImportPath, doc)
		}
	}
}
