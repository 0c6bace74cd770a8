package report

import (
	"archive/zip"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

// convertTimeout is far beyond the seconds that a conversion takes.
const convertTimeout = 5 * time.Minute

// converter runs the external tools in a temporary directory, and adds their results to files.
type converter struct {
	*document
	dir   string
	files map[string][]byte
}

// run feeds input to a program and returns its output.
func (c converter) run(ctx context.Context, input []byte, program string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, convertTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stdin, cmd.Stderr = c.dir, bytes.NewReader(input), &stderr
	out, err := cmd.Output()
	var exit *exec.ExitError
	if errors.Is(ctx.Err(), context.Canceled) || errors.As(err, &exit) &&
		exit.Sys().(syscall.WaitStatus).Signal() == syscall.SIGINT {
		return nil, errors.New("interrupted: run `sauh study report` on the directory")
	} else if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", program, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

func (c converter) pdf(ctx context.Context) error {
	pdf, err := c.run(ctx, c.html(true), "weasyprint", "--encoding", "utf-8", "-", "-")
	if err == nil {
		c.files["report.pdf"] = pdf
	}
	return err
}

// office writes the Word and PowerPoint files, in which the charts are pictures.
func (c converter) office(ctx context.Context) error {
	for _, b := range c.figures() {
		png, err := c.run(ctx, b.svg, "rsvg-convert", "--zoom", "2.5", "--format", "png")
		if err == nil {
			err = os.WriteFile(filepath.Join(c.dir, b.name+".png"), png, 0o600)
		}
		if err != nil {
			return err
		}
		c.files["charts/"+b.name+".png"] = png
	}
	for _, doc := range []struct {
		name, format string
		source       []byte
		edits        []edit
	}{{"report.docx", "docx", c.html(false), wordStyle()}, {"slides.pptx", "pptx", c.slides(), slideStyle()}} {
		data, err := c.run(ctx, doc.source, "pandoc", "--from=html", "--to="+doc.format,
			"--output=-", "--slide-level=1")
		if err == nil {
			data, err = restyle(data, doc.edits)
		}
		if err != nil {
			return err
		}
		c.files[doc.name] = data
	}
	return nil
}

// edit replaces a pattern in the parts of an Office file whose names begin with prefix.
type edit struct{ prefix, pattern, replacement string }

// arial replaces the theme's fonts with Arial, which every system either has or substitutes with a font of the same
// width.
func arial(prefix string) edit {
	return edit{prefix, `<a:latin typeface="[^"]*"`, `<a:latin typeface="Arial"`}
}

// wordStyle gives tables smaller text and lines between their rows.
func wordStyle() []edit {
	const line = ` w:val="single" w:sz="4" w:space="0" w:color="B9B7AE"/>`
	return []edit{
		{
			"word/styles.xml", `(?s)(<w:style [^>]*w:styleId="Table".*?<w:tblInd [^>]*>)`,
			`$1<w:tblBorders><w:bottom` + line + `<w:insideH` + line + `</w:tblBorders>`,
		},
		{
			"word/styles.xml", `(?s)(<w:style [^>]*w:styleId="Compact".*?</w:pPr>)`,
			`$1<w:rPr><w:sz w:val="18"/></w:rPr>`,
		},
		{"word/styles.xml", `(?s)(<w:rPrDefault>.*?<w:sz w:val=)"24"`, `$1"20"`},
		{"word/styles.xml", `(?s)(w:styleId="Subtitle".*?<w:sz w:val=)"\d+"`, `$1"22"`},
		{"word/styles.xml", `(?s)(w:styleId="Caption".*?<w:spacing w:before=)"0"`, `$1"160"`},
		arial("word/theme/"),
	}
}

// slideStyle reduces the text sizes, so that titles fit on one line and answers on one slide.
func slideStyle() []edit {
	return []edit{
		{"ppt/slideMasters/", `sz="3300"`, `sz="2600" b="1"`},
		{"ppt/slideMasters/", `(?s)(<p:titleStyle>.*?<a:schemeClr val=)"tx1"`, `$1"tx2"`},
		{"ppt/slideMasters/", `(?s)(<p:bodyStyle>.*?<a:spcPct val=)"\d+"`, `$1"45000"`},
		arial("ppt/theme/"),
		{"ppt/slideMasters/", `sz="2400"`, `sz="1600"`},
		{"ppt/slides/slide", `(?s)(<a:tc>.*?<a:rPr)`, `$1 sz="1300"`},
		{
			"ppt/slides/slide", `(<a:rPr sz="1300") ?/>(<a:t>` + missedMark + `)`,
			`$1 b="1"><a:solidFill><a:srgbClr val="` + red[1:] + `"/></a:solidFill></a:rPr>$2`,
		},
	}
}

// restyle applies edits to pandoc's default templates. A pattern that another version of them lacks changes nothing.
func restyle(file []byte, edits []edit) ([]byte, error) {
	in, err := zip.NewReader(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		return nil, fmt.Errorf("read pandoc's output: %w", err)
	}
	var b bytes.Buffer
	out := zip.NewWriter(&b)
	for _, f := range in.File {
		data, err := fs.ReadFile(in, f.Name)
		if err != nil {
			return nil, fmt.Errorf("read pandoc's output: %w", err)
		}
		for _, e := range edits {
			if strings.HasPrefix(f.Name, e.prefix) {
				data = regexp.MustCompile(e.pattern).ReplaceAll(data, []byte(e.replacement))
			}
		}
		part, err := out.Create(f.Name)
		if err == nil {
			_, err = part.Write(data)
		}
		if err != nil {
			return nil, err
		}
	}
	err = out.Close()
	return b.Bytes(), err
}
