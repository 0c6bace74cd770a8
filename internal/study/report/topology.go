package report

import (
	"strings"
)

// box draws a frame around centered lines, of which the first is bold.
func (c *canvas) box(a area, color string, lines ...string) {
	c.rect(a.x, a.y, a.w, a.h, color)
	c.rect(a.x+1.5, a.y+1.5, a.w-3, a.h-3, "#fff")
	for i, line := range lines {
		x, y := a.x+a.w/2, a.y+a.h/2+18*(float64(i)-float64(len(lines)-1)/2)
		if i == 0 {
			c.title(x, y, aroundX, shorten(line, a.w-16))
		} else {
			c.text(x, y, aroundX, soft, shorten(line, a.w-8))
		}
	}
}

// topology draws the nodes between their two networks. Of a large cluster it shows the first four.
func (d *document) topology() *canvas {
	const management, cluster, top, height = 92.0, 284.0, 132.0, 112.0
	c := &canvas{language: d.language, height: 316}
	link := func(color string, x, from, to float64) {
		c.line(color, 2, false, [2]float64{x, from}, [2]float64{x, to})
		c.dot(x, to, 4.5, color)
	}
	c.line(blue, 4, false, [2]float64{10, management}, [2]float64{chartWidth - 10, management})
	c.line(orange, 4, false, [2]float64{10, cluster}, [2]float64{chartWidth - 10, cluster})
	c.title(chartWidth/2, management-14, aroundX, d.t("Management and guest network", "Jaringan manajemen dan guest"))
	c.title(chartWidth/2, cluster+17, aroundX, d.t("Cluster network", "Jaringan klaster"))
	link(blue, 100, 56, management)
	c.box(area{10, 6, 180, 50}, soft, "Probe", d.t("ping, video, writes", "ping, video, penulisan"))
	var inside, outside []string
	for _, s := range d.usedStorages() {
		if s.Shared && (s.Type != "rbd" || !d.study.Lab()) {
			outside = append(outside, d.storageName(s.Name))
		} else {
			inside = append(inside, d.storageName(s.Name))
		}
	}
	if outside != nil {
		link(blue, chartWidth-125, 56, management)
		c.box(area{chartWidth - 240, 6, 230, 50}, soft, d.t("Shared storage", "Penyimpanan bersama"),
			strings.Join(outside, ", "))
	}
	nodes := d.study.Environment.Nodes
	const shown = 4
	pitch := chartWidth / float64(min(len(nodes), shown+1))
	for i, n := range nodes[:min(len(nodes), shown+1)] {
		middle, width := pitch*(float64(i)+0.5), min(200, pitch-16)
		lines := []string{n.Name, n.Management, n.Cluster, "agent, guard, QEMU"}
		switch {
		case i == shown && len(nodes) > shown+1:
			lines = []string{d.t("%d more nodes", "%d node lainnya", len(nodes)-shown)}
		case n.Witness:
			lines[3] = "witness"
		case inside != nil:
			lines = append(lines, strings.Join(inside, ", "))
		}
		link(blue, middle, top, management)
		link(orange, middle, top+height, cluster)
		c.box(area{middle - width/2, top, width, height}, ink, lines...)
	}
	return c
}
