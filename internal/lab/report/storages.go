package report

import (
	"bytes"
	_ "embed" // the page's template
	"fmt"
	"html/template"
	"time"
)

//go:embed storages.html
var storagesTemplate string

// Comparison compares storages by the same guest and the same work.
type Comparison struct {
	Begin    time.Time     `json:"begin"`
	Length   time.Duration `json:"length_ns"`
	Host     Host          `json:"host"`
	Storages []Storage     `json:"storages"`
	Failures []Failure     `json:"failures,omitempty"`
}

// Storage is one of them, and what was measured of it.
type Storage struct {
	Name    string `json:"name"`
	Type    string `json:"type"`              // in storage.cfg
	GoodFor string `json:"good_for"`          // in words
	Missing string `json:"missing,omitempty"` // what was not measured as on the others, and why
	// Load is the machine's one-minute load average when its measurement began: the same machine ran all of it.
	Load float64 `json:"load"`
	// Figures by the key of their measure. One that is missing was not measured.
	Figures map[string]float64 `json:"figures,omitempty"`
	// Words stand where there is no figure and yet something to say, by the same keys.
	Words map[string]string `json:"words,omitempty"`
}

// cell is what there is to say of a measure.
func (s *Storage) cell(key string) string {
	v, ok := s.Figures[key]
	switch {
	case ok:
		return figure(v)
	case s.Words[key] != "":
		return s.Words[key]
	}
	return "not measured"
}

// StorageMeasure is one thing that is measured of each storage.
type StorageMeasure struct {
	Key, Name, Unit string
	More            bool // is better
}

// StorageMeasures in the order in which they are shown.
func StorageMeasures() []StorageMeasure {
	return []StorageMeasure{
		{"sync_write_ms", "4 KiB write + fsync, median", "ms", false},
		{"sync_write_p99_ms", "4 KiB write + fsync, 99th percentile", "ms", false},
		{"random_read_ms", "4 KiB random read, median", "ms", false},
		{"write_mib_per_s", "sequential write", "MiB/s", true},
		{"read_mib_per_s", "sequential read", "MiB/s", true},
		{"snapshot_s", "snapshot of the running guest", "s", false},
		{"clone_s", "full clone from the snapshot", "s", false},
		{"copy_s", "replica sync to another node", "s", false},
		{"move_gap_ms", "live migration, longest gap", "ms", false},
		{"move_s", "live migration, total time", "s", false},
		{"failover_s", "power cut of the guest's node → guest responds on another node", "s", false},
		{"lost", "acknowledged writes lost if that node never returns", "writes", false},
		{"network_mib", "traffic between nodes for the disk workload", "MiB", false},
		{"cpu_s", "CPU time of the storage daemons for the disk workload", "s", false},
		{"memory_mib", "memory of the storage daemons, all nodes", "MiB", false},
	}
}

// StorageLine is a row of the table: one measure of all storages.
type StorageLine struct {
	Measure StorageMeasure
	Cells   []StorageCell
	Chart   template.HTML
}

// StorageCell is one figure. Best says that no other storage has a better one, and at least one a worse.
type StorageCell struct {
	Text string
	Best bool
}

// Lines are the table's.
func (r *Comparison) Lines() []StorageLine {
	var lines []StorageLine
	for _, m := range StorageMeasures() {
		l := StorageLine{Measure: m, Chart: r.chart(m)}
		best, worst, _ := r.ends(m)
		for _, s := range r.Storages {
			v, ok := s.Figures[m.Key]
			l.Cells = append(l.Cells, StorageCell{Text: s.cell(m.Key), Best: ok && v == best && best != worst})
		}
		lines = append(lines, l)
	}
	return lines
}

// ends are the best and the worst of a measure's n figures.
func (r *Comparison) ends(m StorageMeasure) (best, worst float64, n int) {
	for _, s := range r.Storages {
		v, has := s.Figures[m.Key]
		if !has {
			continue
		}
		if n == 0 || v > best == m.More && v != best {
			best = v
		}
		if n == 0 || v < worst == m.More && v != worst {
			worst = v
		}
		n++
	}
	return best, worst, n
}

// chart draws a measure's figures as bars from zero, if there are two to compare.
func (r *Comparison) chart(m StorageMeasure) template.HTML {
	best, worst, n := r.ends(m)
	if n < 2 {
		return ""
	}
	const width, row, names, values = 340.0, 24.0, 70.0, 60.0
	c := newCanvas(width, row*float64(len(r.Storages)), m.Name)
	x := scale{lo: 0, hi: max(best, worst, 1e-9), from: names, to: width - values}
	for i, s := range r.Storages {
		y := row * float64(i)
		c.text("label s", 0, y+16, s.Name)
		v, has := s.Figures[m.Key]
		if !has {
			c.text("tick s", names, y+16, s.cell(m.Key))
			continue
		}
		c.rect("bar sauh", names, y+5, x.at(v)-names, row-10, "")
		c.text("label s", x.at(v)+6, y+16, s.cell(m.Key))
	}
	return c.done()
}

// HTML is a page that needs no network and no script.
func (r *Comparison) HTML() ([]byte, error) {
	t, err := template.New("storages").Funcs(template.FuncMap{"long": sayLong, "figure": figure}).Parse(storagesTemplate)
	if err != nil {
		return nil, fmt.Errorf("parse page template: %w", err)
	}
	var b bytes.Buffer
	if err := t.Execute(&b, struct {
		*Comparison
		Style template.CSS
	}{r, template.CSS(pageStyle)}); err != nil { //nolint:gosec // it is our own
		return nil, fmt.Errorf("write the page: %w", err)
	}
	return b.Bytes(), nil
}
