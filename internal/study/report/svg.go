package report

import (
	"fmt"
	"html"
	"math"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The size of a chart suits both a page and a slide.
const (
	chartWidth = 780.0
	fontSize   = 13.0
)

const (
	ink, soft, gridColor        = "#1a1a19", "#52514e", "#e6e5df"
	blue, orange, green, violet = "#2a78d6", "#eb6834", "#1baf7a", "#4a3aa7"
	yellow, grey, red           = "#eda100", "#b9b7ae", "#d03b3b"
	pink, shadeColor            = "#e87ba4", "#e4ecf9"
)

// palette returns distinct colors for any number of series.
func palette(i int) string {
	colors := []string{blue, orange, green, violet, yellow, pink, soft}
	return colors[i%len(colors)]
}

// canvas builds an SVG picture. It uses only attributes, which all converters understand, and no style sheet.
type canvas struct {
	language
	height float64
	body   strings.Builder
}

func (c *canvas) svg() []byte {
	return fmt.Appendf(nil,
		`<svg xmlns="http://www.w3.org/2000/svg" width="%[1]g" height="%[2]g" viewBox="0 0 %[1]g %[2]g" `+
			`font-family="Liberation Sans, Arial, Helvetica, sans-serif"><rect width="%[1]g" height="%[2]g" `+
			`fill="#fff"/>%[3]s</svg>`,
		chartWidth, c.height, c.body.String())
}

func (c *canvas) rect(x, y, w, h float64, fill string) {
	fmt.Fprintf(&c.body, `<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" fill="%s"/>`, x, y, max(w, 0.8), h, fill)
}

// line draws through points; dashed marks a limit or an event.
func (c *canvas) line(color string, width float64, dashed bool, points ...[2]float64) {
	c.body.WriteString(`<polyline fill="none" points="`)
	for _, p := range points {
		fmt.Fprintf(&c.body, "%.1f,%.1f ", p[0], p[1])
	}
	fmt.Fprintf(&c.body, `" stroke="%s" stroke-width="%g"`, color, width)
	if dashed {
		c.body.WriteString(` stroke-dasharray="5 3"`)
	}
	c.body.WriteString("/>")
}

func (c *canvas) dot(x, y, radius float64, fill string) {
	fmt.Fprintf(&c.body, `<circle cx="%.1f" cy="%.1f" r="%g" fill="%s"/>`, x, y, radius, fill)
}

// Where a text lies relative to its x.
const (
	fromX   = "start"
	aroundX = "middle"
	upToX   = "end"
)

// text centers a line vertically on y.
func (c *canvas) text(x, y float64, anchor, color, s string) {
	fmt.Fprintf(&c.body, `<text x="%.1f" y="%.1f" text-anchor="%s" fill="%s" font-size="%g">%s</text>`,
		x, y+fontSize*0.35, anchor, color, fontSize, escape(s))
}

func (c *canvas) title(x, y float64, anchor, s string) {
	c.body.WriteString(`<g font-weight="bold">`)
	c.text(x, y, anchor, ink, s)
	c.body.WriteString("</g>")
}

// escape makes any string text in HTML and XML. XML cannot represent control characters.
func escape(s string) string {
	return html.EscapeString(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) || r == 0xfffe || r == 0xffff {
			return ' '
		}
		return r
	}, s))
}

// textWidth is an estimate that is rarely too small.
func textWidth(s string) float64 { return 0.53 * fontSize * float64(utf8.RuneCountInString(s)) }

// shorten cuts a text to a width.
func shorten(s string, width float64) string {
	if runes := []rune(s); textWidth(s) > width {
		return string(runes[:max(1, int(width/textWidth("x"))-1)]) + "…"
	}
	return s
}

// key is an entry of a legend.
type key struct{ color, label string }

// legend draws keys at the top, in as many lines as they need, and returns the y below them.
func (c *canvas) legend(keys ...key) float64 {
	x, y := 10.0, 12.0
	for _, k := range keys {
		label := shorten(k.label, chartWidth/2)
		if x+18+textWidth(label) > chartWidth {
			x, y = 10, y+20
		}
		c.rect(x, y-6, 12, 12, k.color)
		c.text(x+17, y, fromX, ink, label)
		x += 34 + textWidth(label)
	}
	return y + 16
}

// scale maps values to coordinates.
type scale struct {
	low, high float64
	from, to  float64
	log       bool
}

// linear returns a scale from low to a round value of at least high.
func linear(low, high, from, to float64) scale {
	if high <= low {
		high = low + 1
	}
	step := roundStep((high - low) / 5)
	return scale{low: low, high: math.Ceil(high/step-1e-9) * step, from: from, to: to}
}

// logarithmic returns a scale between the powers of ten around two positive values.
func logarithmic(low, high, from, to float64) scale {
	first := math.Floor(math.Log10(low))
	return scale{
		low: math.Pow(10, first), high: math.Pow(10, max(first+1, math.Ceil(math.Log10(high)))), from: from, to: to,
		log: true,
	}
}

// roundStep is the smallest of 1, 2 and 5 times a power of ten that is at least v.
func roundStep(v float64) float64 {
	base := math.Pow(10, math.Floor(math.Log10(v)))
	for _, factor := range []float64{1, 2, 5} {
		if v <= factor*base*1.0001 {
			return factor * base
		}
	}
	return 10 * base
}

func (s scale) at(v float64) float64 {
	low, high, v := s.low, s.high, min(max(v, s.low), s.high)
	if s.log {
		low, high, v = math.Log10(low), math.Log10(high), math.Log10(v)
	}
	return s.from + (v-low)/(high-low)*(s.to-s.from)
}

// ticks are at most about n round values on the scale.
func (s scale) ticks(n float64) (all []float64) {
	step := roundStep((s.high - s.low) / n)
	for i := range 20 {
		v := (math.Ceil(s.low/step-1e-9) + float64(i)) * step
		if s.log {
			v = s.low * math.Pow(10, float64(i))
		}
		if v <= s.high+math.Abs(s.high)*1e-6 {
			all = append(all, v)
		}
	}
	return all
}
