// Package report renders a study as an HTML page and, with external tools, as PDF, DOCX and PPTX, in English or
// Indonesian.
//
// It measures nothing. Invariant: every figure and answer comes from the [result.Study] that it is given, and what is
// missing there is shown as missing. Start reading with [Write], then document.go.
package report

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/study/result"
)

// Outputs are the names that Write creates in a study's directory.
func Outputs() []string {
	return []string{"report.html", "report.pdf", "report.docx", "slides.pptx", "summary.json", "csv", "charts"}
}

// Written lists what Write has produced.
type Written struct {
	// Files are the paths of the main files and directories.
	Files []string
	// Missing says which formats were left out for lack of a tool, with the remedy.
	Missing []string
}

// WriteHTML writes only report.html, which needs no tool, no network and no script.
func WriteHTML(dir string, s *result.Study) error {
	return writeFile(filepath.Join(dir, "report.html"), newDocument(s).html(true))
}

func writeFile(path string, data []byte) error {
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	if err == nil {
		err = sys.WritePublicFile(path, data)
	}
	if err != nil {
		return fmt.Errorf("write the report: %w; run the command as a user who can write to that directory", err)
	}
	return nil
}

// Write renders all formats into dir, replacing earlier ones. A tool that is missing or fails does not keep the other
// formats from being written. A preset's summary.json has its own format, and is left alone.
func Write(ctx context.Context, dir string, s *result.Study) (w Written, err error) {
	d := newDocument(s)
	files := map[string][]byte{"report.html": d.html(true)}
	if s.Preset == "" {
		if files["summary.json"], err = s.Summary().JSON(); err != nil {
			return w, err
		}
	}
	for name, data := range s.CSV() {
		files["csv/"+name] = data
	}
	work, err := os.MkdirTemp("", "sauh-report-")
	if err != nil {
		return w, err
	}
	defer func() { _ = os.RemoveAll(work) }()
	c := converter{document: d, dir: work, files: files}
	for _, b := range d.figures() {
		files["charts/"+b.name+".svg"] = b.svg
	}
	var errs []error
	for _, format := range []struct {
		names    string
		programs []provision.Program
		convert  func(context.Context) error
	}{
		{"report.pdf", []provision.Program{{Name: "weasyprint", Package: "weasyprint"}}, c.pdf},
		{
			"report.docx and slides.pptx", []provision.Program{
				{Name: "pandoc", Package: "pandoc"}, {Name: "rsvg-convert", Package: "librsvg2-bin"},
			}, c.office,
		},
	} {
		if err := provision.CheckPrograms(format.programs...); err != nil {
			state := "not written"
			if _, err := os.Stat(filepath.Join(dir, strings.Fields(format.names)[0])); err == nil {
				state = "not updated, and may be outdated"
			}
			w.Missing = append(w.Missing,
				fmt.Sprintf("%s %s: %v, then run `sauh study report` on the directory", format.names, state, err))
		} else if err := format.convert(ctx); err != nil {
			errs = append(errs, fmt.Errorf("write %s: %w", format.names, err))
		}
	}
	for name, data := range files {
		if err := writeFile(filepath.Join(dir, name), data); err != nil {
			return w, err
		}
	}
	for _, name := range Outputs() {
		if files[name] != nil || name == "csv" || name == "charts" && len(d.figures()) > 0 {
			w.Files = append(w.Files, filepath.Join(dir, name))
		}
	}
	return w, errors.Join(errs...)
}

func (d *document) figures() (all []block) {
	for _, sec := range d.sections {
		for _, b := range sec.blocks {
			if b.svg != nil {
				all = append(all, b)
			}
		}
	}
	return all
}
