package pve

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

func pctDF(r *pveRun) error {
	if err := r.checkOptions("vmid"); err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	all, err := r.c.ContainerSpace(r.ctx, g.Node, g.VMID)
	if err != nil {
		return err
	}
	cells := [][]string{{"MP", "Volume", "Size", "Used", "Avail", "Use%", "Path"}}
	for _, s := range all {
		cells = append(cells, []string{
			s.Key, output.OneLine(s.Volume), shortSize(s.Total), shortSize(s.Used), shortSize(s.Available),
			fmt.Sprintf("%.1f", 100*float64(s.Used)/float64(max(s.Total, 1))), output.OneLine(s.Path),
		})
	}
	w := widths(cells)
	for _, c := range cells {
		r.env.Say("%-*s %-*s %*s %*s %*s %*s %s",
			w[0], c[0], w[1], c[1], w[2], c[2], w[3], c[3], w[4], c[4], w[5], c[5], c[6])
	}
	return nil
}

// shortSize prints a size as one word, such as 1.5G.
func shortSize(n int64) string {
	text := strconv.FormatInt(n, 10)
	for size, units := float64(n), "KMGT"; size >= 1024 && units != ""; units = units[1:] {
		size /= 1024
		text = fmt.Sprintf("%.1f%s", size, units[:1])
	}
	return text
}

// pctCPUSets prints a row for each running container of this node, with a column for each CPU.
func pctCPUSets(r *pveRun) error {
	if err := r.checkOptions(); err != nil {
		return err
	}
	guests, err := r.oneOrAll()
	if err != nil {
		return err
	}
	guests = slices.DeleteFunc(guests, func(g model.Guest) bool { return g.Status == "stopped" })
	var rows []string
	idWidth, width := 0, 0
	for _, g := range guests {
		idWidth = max(idWidth, len(g.VMID.String()))
	}
	for _, g := range guests {
		cpus, err := r.c.ContainerCPUSet(r.ctx, g.Node, g.VMID)
		if err != nil {
			r.env.Warn("WARN: " + err.Error())
		}
		if len(cpus) == 0 {
			continue
		}
		var row strings.Builder
		fmt.Fprintf(&row, "%*d: ", idWidth, g.VMID)
		for cpu := range slices.Max(cpus) + 1 {
			name := strconv.Itoa(cpu)
			if !slices.Contains(cpus, cpu) {
				name = strings.Repeat(" ", len(name))
			}
			row.WriteString(" " + name)
		}
		rows, width = append(rows, row.String()), max(width, row.Len())
	}
	if len(rows) == 0 {
		r.env.Say("no running containers")
		return nil
	}
	r.env.Say("%s\n%s\n%[1]s", strings.Repeat("-", width), strings.Join(rows, "\n"))
	return nil
}
