package report

import (
	"bytes"
	_ "embed"
	"encoding/base64"
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

//go:embed page.css
var pageStyle string

// page builds HTML. All text passes through escape.
type page struct {
	bytes.Buffer
	*document
}

func (d *document) newPage(style string) *page {
	p := &page{document: d}
	fmt.Fprintf(p, `<!DOCTYPE html>
<html lang="%s"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>%s</title><meta name="subtitle" content="%s"><style>%s</style></head><body>
`, d.code(), escape(d.title), escape(d.subtitle), style)
	return p
}

func (p *page) end() []byte { return append(p.Bytes(), "</body></html>\n"...) }

func (p *page) element(tag, class, text string) {
	if class != "" {
		class = ` class="` + class + `"`
	}
	fmt.Fprintf(p, "<%[1]s%[2]s>%[3]s</%[1]s>\n", tag, class, escape(text))
}

func (p *page) list(class string, items []string) {
	if len(items) == 0 {
		return
	}
	fmt.Fprintf(p, `<ul class="%s">`, class)
	for _, item := range items {
		p.element("li", "", item)
	}
	p.WriteString("</ul>\n")
}

// table writes rows. With widths set, it sizes the columns by their text, which word processors do not do themselves.
func (p *page) table(rows [][]string, widths bool) {
	p.WriteString("<table>")
	if widths {
		p.columns(rows)
	}
	p.WriteString("<thead><tr>")
	for _, cell := range rows[0] {
		p.element("th", "", cell)
	}
	p.WriteString("</tr></thead><tbody>")
	for _, row := range rows[1:] {
		p.WriteString("<tr>")
		for i, cell := range row {
			class := ""
			switch {
			case strings.HasPrefix(cell, metMark):
				class = "met"
			case strings.HasPrefix(cell, missedMark):
				class = "missed"
			case len(cell) < 30 && strings.IndexFunc(cell, unicode.IsDigit) == 0, i == 0 && len(cell) < 24:
				class = "unbroken"
			}
			p.element("td", class, cell)
		}
		p.WriteString("</tr>")
	}
	p.WriteString("</tbody></table>\n")
}

func (p *page) columns(rows [][]string) {
	weights, sum := make([]float64, len(rows[0])), 0.0
	for i := range weights {
		for j, row := range rows {
			// A long cell may wrap, but a word should not.
			if j > 0 {
				weights[i] = max(weights[i], 4*math.Sqrt(float64(utf8.RuneCountInString(row[i])))-3)
			}
			for word := range strings.FieldsSeq(row[i]) {
				weights[i] = max(weights[i], min(16, float64(utf8.RuneCountInString(word))+3))
			}
		}
		sum += weights[i]
	}
	p.WriteString("<colgroup>")
	for _, w := range weights {
		fmt.Fprintf(p, `<col style="width: %.1f%%">`, 100*w/sum)
	}
	p.WriteString("</colgroup>")
}

// html is the report. With standalone set it embeds its charts; otherwise it refers to PNG files, for pandoc.
func (d *document) html(standalone bool) []byte {
	p := d.newPage(pageStyle)
	if standalone {
		p.element("h1", "", d.title)
		p.element("p", "subtitle", d.subtitle)
	}
	figures, tables := 0, 0
	for i, sec := range d.sections {
		heading := "h1"
		if standalone {
			heading = "h2"
		}
		p.element(heading, "", fmt.Sprintf("%d. %s", i+1, sec.title))
		p.list("answer", sec.answer)
		for _, b := range sec.blocks {
			switch {
			case b.slideOnly:
			case b.svg != nil:
				figures++
				source := b.name + ".png"
				if standalone {
					source = "data:image/svg+xml;base64," + base64.StdEncoding.EncodeToString(b.svg)
				}
				fmt.Fprintf(p, `<div class="figure"><p><img src="%s" alt="%s"></p>`, source, escape(b.title))
				p.caption("Image Caption", d.t("Figure %d. %s", "Gambar %d. %s", figures, b.text), standalone)
				p.WriteString("</div>\n")
			case b.rows != nil:
				tables++
				p.WriteString(map[bool]string{
					true: `<div class="table short">`, false: `<div class="table">`,
				}[len(b.rows) < 20])
				p.caption("Table Caption", d.t("Table %d. %s", "Tabel %d. %s", tables, b.text), standalone)
				p.table(b.rows, !standalone)
				p.WriteString("</div>\n")
			case b.text != "":
				p.element("p", "", b.text)
			default:
				p.list("", b.items)
			}
		}
	}
	return p.end()
}

func (p *page) caption(style, text string, standalone bool) {
	if standalone {
		p.element("p", "caption", text)
		return
	}
	fmt.Fprintf(p, `<div custom-style="%s">`, style)
	p.element("p", "", text)
	p.WriteString("</div>")
}

// slides is the presentation as HTML for pandoc: the questions, the method, each question's charts and answer, the
// threats to validity and the verdict. Captions, and the tables that are on no slide, become speaker notes.
func (d *document) slides() []byte {
	p := d.newPage("")
	var questions []string
	for _, sec := range d.sections {
		if sec.answer != nil {
			questions = append(questions, sec.title)
		}
	}
	p.slide(block{title: d.t("Questions", "Pertanyaan penelitian"), items: questions})
	for _, sec := range append(slices.Clone(d.sections[1:]), d.sections[0]) {
		notes, tables := "", ""
		for _, b := range sec.blocks {
			switch {
			case b.title != "":
				b.text, notes = notes+strings.TrimPrefix(b.text, b.title+"."), ""
				p.slide(b)
			case b.rows != nil:
				tables += speakerNotes(b.rows)
			case b.text != "":
				notes += b.text + " "
			}
		}
		if sec.answer != nil {
			p.slide(block{title: sec.slideTitle, items: sec.answer, text: notes + tables})
		}
	}
	return p.end()
}

// speakerNotes formats a table as speaker notes, one line for each row, to help answer the audience's questions.
func speakerNotes(rows [][]string) (text string) {
	for _, row := range rows[1:] {
		var cells []string
		for i, cell := range row[1:] {
			cells = append(cells, rows[0][i+1]+" "+cell)
		}
		text += row[0] + ": " + strings.Join(cells, "; ") + ".\n"
	}
	return text
}

// slide continues a long list or table on further slides. It writes nothing for an empty block.
func (p *page) slide(b block) {
	const rowsPerSlide, linesPerSlide, lineLength = 7, 12, 85
	lines := 0
	for _, item := range b.items {
		lines += 1 + utf8.RuneCountInString(item)/lineLength
	}
	parts := 1 + (lines-1)/linesPerSlide
	for part := range slices.Chunk(b.items, max(1, (len(b.items)+parts-1)/parts)) {
		p.element("h1", "", b.title)
		p.list("", part)
	}
	for part := range slices.Chunk(b.rows[min(1, len(b.rows)):], rowsPerSlide) {
		p.element("h1", "", b.title)
		p.table(append(b.rows[:1:1], part...), true)
	}
	if b.svg != nil {
		p.element("h1", "", b.title)
		fmt.Fprintf(p, `<p><img src="%s.png" alt=""></p>`, b.name)
	}
	if b.text != "" {
		p.WriteString(`<div class="notes">`)
		for line := range strings.Lines(b.text) {
			p.element("p", "", line)
		}
		p.WriteString("</div>\n")
	}
}
