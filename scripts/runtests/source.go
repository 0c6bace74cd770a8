package main

import (
	"fmt"
	"go/ast"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// testFile is what the tiers (check, test, race, full and bench) need to know about one _test.go file.
type testFile struct {
	dir, name  string   // "./test/lab", "ha"
	tags       []string // build tags that the file requires
	tests      []string
	benchmarks []string
}

// source is the test files of the main module.
type source []testFile

// readSource reads the test files below root, except those of nested modules.
func readSource(root string) (source, error) {
	var src source
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if err != nil || rel == "." {
			return err
		}
		if d.IsDir() {
			_, err := os.Stat(filepath.Join(path, "go.mod"))
			if err == nil || d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".") || rel == "out" ||
				d.Name() == "node_modules" {
				return filepath.SkipDir
			}
			return nil
		}
		name, ok := strings.CutSuffix(d.Name(), "_test.go")
		if !ok {
			return nil
		}
		f, err := readTestFile(path)
		f.dir, f.name = "./"+filepath.Dir(rel), name
		src = append(src, f)
		return err
	})
	if err == nil && len(src) == 0 {
		err = fmt.Errorf("no tests in %s: run make in the root of the repository", root)
	}
	return src, err
}

func readTestFile(path string) (testFile, error) {
	var f testFile
	syntax, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return f, err
	}
	for _, group := range syntax.Comments {
		for _, c := range group.List {
			if expr, err := constraint.Parse(c.Text); err == nil && c.Pos() < syntax.Package {
				f.tags = requiredTags(expr)
			}
		}
	}
	for _, decl := range syntax.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		switch {
		case !ok || fn.Recv != nil || fn.Name.Name == "TestMain":
		case strings.HasPrefix(fn.Name.Name, "Test"):
			f.tests = append(f.tests, fn.Name.Name)
		case strings.HasPrefix(fn.Name.Name, "Benchmark"):
			f.benchmarks = append(f.benchmarks, fn.Name.Name)
		}
	}
	return f, nil
}

// requiredTags are the tags that -tags must name for the file to be built.
func requiredTags(expr constraint.Expr) []string {
	switch e := expr.(type) {
	case *constraint.AndExpr:
		return append(requiredTags(e.X), requiredTags(e.Y)...)
	case *constraint.OrExpr:
		return requiredTags(e.X) // the first alternative says which tier runs the file's tests
	case *constraint.TagExpr:
		if e.Tag != "linux" && e.Tag != "race" {
			return []string{e.Tag}
		}
	}
	return nil
}

// where returns the files that keep accepts.
func (src source) where(keep func(testFile) bool) source {
	return slices.DeleteFunc(slices.Clone(src), func(f testFile) bool { return !keep(f) })
}

// withTests returns the files that have one of these tests.
func (src source) withTests(tests []string) source {
	return src.where(func(f testFile) bool {
		return slices.ContainsFunc(f.tests, func(name string) bool { return slices.Contains(tests, name) })
	})
}

// dirs are the files' packages, sorted.
func (src source) dirs() []string {
	var dirs []string
	for _, f := range src {
		dirs = append(dirs, f.dir)
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// tests are the names of the files' tests.
func (src source) tests() []string {
	var names []string
	for _, f := range src {
		names = append(names, f.tests...)
	}
	return names
}

func (f testFile) tagged(tag string) bool { return slices.Contains(f.tags, tag) }

// in reports whether the file is in one of these packages below internal, or in a subpackage.
func (f testFile) in(packages ...string) bool {
	return slices.ContainsFunc(packages, func(p string) bool {
		return strings.HasPrefix(f.dir+"/", "./internal/"+p+"/")
	})
}
