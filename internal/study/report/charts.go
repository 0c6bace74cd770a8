package report

import (
	"math"
	"slices"

	"sauh.dev/sauh/internal/study/result"
)

// area is a part of a canvas.
type area struct{ x, y, w, h float64 }

// axisHeight is the space for the ticks and the name of a horizontal axis.
const axisHeight = 40

// xAxis draws grid lines from top to bottom, and the axis below them.
func (c *canvas) xAxis(x scale, top, bottom float64, name string) {
	for _, v := range x.ticks(max(2, (x.to-x.from)/55)) {
		c.line(gridColor, 1, false, [2]float64{x.at(v), top}, [2]float64{x.at(v), bottom + 3})
		c.text(x.at(v), bottom+12, aroundX, soft, c.tick(v))
	}
	c.text((x.from+x.to)/2, bottom+29, aroundX, soft, name)
}

// bar is a row of a bar chart.
type bar struct {
	label string
	// parts are stacked, with the colors of the same index.
	parts  []float64
	colors []string
	// dots are the single trials.
	dots []float64
	// text follows the bar.
	text string
}

// statsBar shows the median of values as a bar, and each value as a dot.
func (l language) statsBar(label, color string, values []float64) bar {
	if len(values) == 0 {
		return bar{label: label, text: l.notMeasured()}
	}
	median := result.Describe(values).Median
	return bar{label: label, parts: []float64{median}, colors: []string{color}, dots: values, text: l.number(median)}
}

func (b bar) end() (end float64) {
	for _, p := range b.parts {
		end += p
	}
	return slices.Max(append([]float64{end}, b.dots...))
}

// bars draws horizontal bars from zero. It marks limit, unless that is 0 or far beyond the bars.
func (c *canvas) bars(a area, rows []bar, axis string, limit float64) {
	var labels, texts, longest float64
	for _, r := range rows {
		labels, longest = max(labels, textWidth(r.label)), max(longest, r.end())
		if r.parts != nil {
			texts = max(texts, textWidth(r.text))
		}
	}
	if limit > 4*longest {
		limit = 0
	}
	labels = min(labels, a.w*0.45)
	x := linear(0, max(longest, limit), a.x+labels+14, a.x+a.w-texts-20)
	bottom := a.y + a.h - axisHeight
	c.xAxis(x, a.y, bottom, axis)
	pitch := (bottom - a.y) / float64(len(rows))
	thickness := min(22, pitch*0.7)
	for i, r := range rows {
		y, start := a.y+pitch*(float64(i)+0.5), 0.0
		c.text(x.from-8, y, upToX, ink, shorten(r.label, labels+1))
		for j, p := range r.parts {
			if p > 0 {
				c.rect(x.at(start), y-thickness/2, x.at(start+p)-x.at(start), thickness, r.colors[j])
			}
			start += p
		}
		for _, v := range r.dots {
			c.dot(x.at(v), y, 2.2, ink)
		}
		// The numbers form a column: next to a bar, they would seem to label its last dot.
		if r.parts == nil {
			c.text(x.from+7, y, fromX, soft, r.text)
		} else {
			c.title(a.x+a.w-6, y, upToX, r.text)
		}
	}
	if limit > 0 {
		c.line(red, 1.5, true, [2]float64{x.at(limit), a.y}, [2]float64{x.at(limit), bottom})
		c.text(x.at(limit), a.y-5, aroundX, red, c.t("limit", "batas"))
	}
}

// barChart is a picture with one bar chart below a legend.
func (l language) barChart(rows []bar, axis string, limit float64, keys ...key) *canvas {
	c := &canvas{language: l}
	top := 8.0
	if keys != nil {
		top = c.legend(keys...)
	}
	c.height = top + axisHeight + float64(len(rows))*min(40, max(21, 240/float64(len(rows))))
	c.bars(area{4, top, chartWidth - 8, c.height - top}, rows, axis, limit)
	return c
}

// curve is a series of a plot.
type curve struct {
	color        string
	points       []result.Point
	line, marked bool
}

// plot is a chart with two axes.
type plot struct {
	title, xName string
	curves       []curve
	log          bool
	// whole restricts the horizontal ticks to whole numbers.
	whole bool
	// shade is a period to highlight, unless it is empty.
	shade [2]float64
}

// plot draws a chart and returns its horizontal scale and the y of its top.
func (c *canvas) plot(a area, p plot) (x scale, top float64) {
	left, right, low, high := math.Inf(1), math.Inf(-1), math.Inf(1), 0.0
	for _, s := range p.curves {
		for _, pt := range s.points {
			left, right, high = min(left, pt[0]), max(right, pt[0]), max(high, pt[1])
			if pt[1] > 0 {
				low = min(low, pt[1])
			}
		}
	}
	if left >= right {
		left, right = min(left, 0), max(right, 0)+1
	}
	top, bottom := a.y+26, a.y+a.h-axisHeight
	x = scale{low: left, high: right, from: a.x + 52, to: a.x + a.w - 18}
	y := linear(0, high, bottom, top)
	if p.log && high > 0 {
		y = logarithmic(low, high, bottom, top)
	}
	c.title(a.x+6, a.y+9, fromX, p.title)
	if p.shade[1] > p.shade[0] {
		c.rect(x.at(p.shade[0]), top, x.at(p.shade[1])-x.at(p.shade[0]), bottom-top, shadeColor)
	}
	for _, v := range y.ticks(5) {
		c.line(gridColor, 1, false, [2]float64{x.from, y.at(v)}, [2]float64{x.to, y.at(v)})
		c.text(x.from-8, y.at(v), upToX, soft, c.tick(v))
	}
	for _, v := range x.ticks(max(2, (x.to-x.from)/55)) {
		if !p.whole || v == math.Round(v) {
			c.line(grey, 1, false, [2]float64{x.at(v), bottom}, [2]float64{x.at(v), bottom + 4})
			c.text(x.at(v), bottom+12, aroundX, soft, c.tick(v))
		}
	}
	c.text((x.from+x.to)/2, bottom+29, aroundX, soft, p.xName)
	for _, s := range p.curves {
		var points [][2]float64
		for _, pt := range s.points {
			points = append(points, [2]float64{x.at(pt[0]), y.at(pt[1])})
			if s.marked {
				c.dot(x.at(pt[0]), y.at(pt[1]), 2.4, s.color)
			}
		}
		if s.line && len(points) > 1 {
			c.line(s.color, 2, false, points...)
		}
	}
	return x, top
}

// lane shows a state over time: each point's value lasts until the next point.
type lane struct {
	label  string
	points []result.Point
}

// stateColor is green for 1, yellow for 0, grey for -1, and red for more than 1.
func stateColor(v float64) string {
	switch {
	case v > 1:
		return red
	case v > 0:
		return green
	case v == 0:
		return yellow
	}
	return grey
}

// lanes draws states over time, with a dashed line at each event. It returns the time scale.
func (c *canvas) lanes(a area, all []lane, events []result.Event, axis string) scale {
	x := scale{low: math.Inf(1), high: math.Inf(-1), to: a.x + a.w - 16}
	labels := 0.0
	for _, l := range all {
		labels = min(max(labels, textWidth(l.label)), a.w/3)
		for _, p := range l.points {
			x.low, x.high = min(x.low, p[0]), max(x.high, p[0])
		}
	}
	if x.from = a.x + labels + 14; x.low >= x.high {
		x.low, x.high = 0, 1
	}
	bottom := a.y + a.h - axisHeight
	c.xAxis(x, a.y, bottom, axis)
	pitch := (bottom - a.y) / float64(len(all))
	for i, l := range all {
		y := a.y + pitch*(float64(i)+0.5)
		c.text(x.from-8, y, upToX, ink, shorten(l.label, labels+1))
		for j := 1; j < len(l.points); j++ {
			from, to := x.at(l.points[j-1][0]), x.at(l.points[j][0])
			c.rect(from, y-pitch*0.36, to-from, pitch*0.72, stateColor(l.points[j-1][1]))
		}
	}
	for _, e := range events {
		c.line(ink, 1.2, true, [2]float64{x.at(e.At), a.y - 2}, [2]float64{x.at(e.At), bottom})
	}
	return x
}

// grid returns the i-th cell of a grid below top, and extends the canvas to hold it.
func (c *canvas) grid(i, columns int, top, height float64) area {
	width := chartWidth / float64(columns)
	a := area{width * float64(i%columns), top + height*float64(i/columns), width, height}
	c.height = max(c.height, a.y+a.h)
	return a
}
