// Package rrd keeps measurements in a bounded space: those of the last day by the minute, older ones as averages and maxima over
// longer and longer steps (a round robin database).
//
// It is pure: it reads no counter, no clock and no file (internal/agent does), and does not know what is measured.
//
// Invariants: a [Frame] shows each of its steps once, and only when it is over; a step in which nothing was measured has no values,
// never zeros; the space does not grow, whatever the clock does. Start reading with [Series].
package rrd

import (
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// Frame is a span of time in steps of equal length.
type Frame struct {
	Step int64 // seconds
	Rows int
}

// Frames are those of Proxmox VE 9 by the names that its API gives them, and the last minute.
func Frames() map[string]Frame {
	return map[string]Frame{
		"minute": {10, 6},
		"hour":   {60, 60},
		"day":    {60, 1440},
		"week":   {1800, 336},
		"month":  {1800, 1440},
		"year":   {6 * 3600, 1440},
		"decade": {7 * 24 * 3600, 570},
	}
}

// Row is one step of a frame.
type Row struct {
	At     int64              // when the step began, Unix seconds
	Values map[string]float64 // by name; what was not measured is missing, and nil is nothing
}

// Series is what was measured of one thing. The zero value is empty and ready. It is not safe for concurrent use.
type Series struct {
	names    []string // of the columns, in the order in which they came
	archives []archive
}

// archive has the rows of one length of step, in the order in which they were measured. Its fields are exported to be encoded.
type archive struct {
	Step, Keep int64
	At         []int64   // when each row began; ascending, unless the clock was set back
	Mean, Most []float32 // of each row one value a column, NaN for none
	// The step that is under way, by column.
	Open  int64
	Sum   []float64
	Top   []float64
	Count []float64
}

// Add takes in what was measured at now; NaN is nothing. A step that comes again, because the clock was set back, counts as it was
// measured last.
func (s *Series) Add(now time.Time, values map[string]float64) {
	s.ready()
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !slices.Contains(s.names, name) {
			s.widen(name)
		}
	}
	for i := range s.archives {
		a := &s.archives[i]
		a.reach(now.Unix())
		for c, name := range s.names {
			if v, ok := values[name]; ok && !math.IsNaN(v) {
				a.gather(c, v)
			}
		}
	}
}

func (s *Series) ready() {
	if s.archives == nil {
		s.archives = archives()
	}
}

// archives are empty ones that serve all frames.
func archives() []archive {
	keep := map[int64]int64{}
	for _, f := range Frames() {
		keep[f.Step] = max(keep[f.Step], int64(f.Rows))
	}
	var out []archive
	for _, step := range slices.Sorted(maps.Keys(keep)) {
		out = append(out, archive{Step: step, Keep: keep[step]})
	}
	return out
}

// widen adds a column that has no values yet.
func (s *Series) widen(name string) {
	width := len(s.names)
	s.names = append(s.names, name)
	for i := range s.archives {
		a := &s.archives[i]
		a.Mean, a.Most = widened(a.Mean, width, len(a.At)), widened(a.Most, width, len(a.At))
		a.Sum, a.Top, a.Count = append(a.Sum, 0), append(a.Top, 0), append(a.Count, 0)
	}
}

func widened(old []float32, width, rows int) []float32 {
	out := make([]float32, 0, rows*(width+1))
	for r := range rows {
		out = append(append(out, old[r*width:(r+1)*width]...), float32(math.NaN()))
	}
	return out
}

// reach ends the step that is under way if now is neither in it nor in the one before: a clock that is set back by a second does not
// throw away half a week.
func (a *archive) reach(now int64) {
	at := now - now%a.Step
	if at == a.Open || at == a.Open-a.Step {
		return
	}
	a.end()
	a.Open = at
	clear(a.Sum)
	clear(a.Count)
}

func (a *archive) gather(column int, v float64) {
	if a.Count[column] == 0 {
		a.Top[column] = v
	}
	a.Sum[column] += v
	a.Top[column] = max(a.Top[column], v)
	a.Count[column]++
}

// end makes a row of what was gathered, in the place of the oldest if there are enough.
func (a *archive) end() {
	if !slices.ContainsFunc(a.Count, func(n float64) bool { return n > 0 }) {
		return
	}
	if width := len(a.Sum); len(a.At) >= int(a.Keep) {
		a.At, a.Mean, a.Most = slices.Delete(a.At, 0, 1), slices.Delete(a.Mean, 0, width), slices.Delete(a.Most, 0, width)
	}
	a.At = append(a.At, a.Open)
	for c, n := range a.Count {
		mean, most := math.NaN(), math.NaN()
		if n > 0 {
			mean, most = a.Sum[c]/n, a.Top[c]
		}
		a.Mean, a.Most = append(a.Mean, float32(mean)), append(a.Most, float32(most))
	}
}

// Follow puts what before has of the time until s began in front of s. It uses before up.
func (s *Series) Follow(before *Series) {
	s.ready()
	before.ready()
	for _, name := range before.names {
		if !slices.Contains(s.names, name) {
			s.widen(name)
		}
	}
	columns := make([]int, len(s.names)) // of before
	for c, name := range s.names {
		if !slices.Contains(before.names, name) {
			before.widen(name)
		}
		columns[c] = slices.Index(before.names, name)
	}
	for i := range s.archives {
		s.archives[i].follow(&before.archives[i], columns)
	}
}

func (a *archive) follow(before *archive, columns []int) {
	before.end()
	began := a.Open // 0 if nothing was measured
	if len(a.At) > 0 {
		began = a.At[0]
	}
	var rows []int64
	var mean, most []float32
	width := len(before.Sum)
	for r, at := range before.At {
		if began != 0 && at >= began {
			continue
		}
		rows = append(rows, at)
		for _, c := range columns {
			mean, most = append(mean, before.Mean[r*width+c]), append(most, before.Most[r*width+c])
		}
	}
	tooMany := max(0, len(rows)+len(a.At)-int(a.Keep))
	a.At = append(rows[tooMany:], a.At...)
	a.Mean, a.Most = append(mean[tooMany*len(columns):], a.Mean...), append(most[tooMany*len(columns):], a.Most...)
}

// Rows gives each step of a frame, one of [Frames], that was over at now, the oldest first: averages, or the greatest values.
func (s *Series) Rows(now time.Time, f Frame, greatest bool) []Row {
	end := now.Unix() - now.Unix()%f.Step
	out := make([]Row, f.Rows)
	for i := range out {
		out[i].At = end - int64(f.Rows-i)*f.Step
	}
	s.ready()
	a := &s.archives[slices.IndexFunc(s.archives, func(a archive) bool { return a.Step == f.Step })]
	if end > a.Open {
		a.reach(now.Unix())
	}
	values := a.Mean
	if greatest {
		values = a.Most
	}
	for r, at := range a.At {
		if at >= out[0].At && at < end {
			out[(at-out[0].At)/f.Step].Values = s.named(values[r*len(s.names):])
		}
	}
	return out
}

// named are the values of one row by their columns' names.
func (s *Series) named(row []float32) map[string]float64 {
	out := map[string]float64{}
	for c, name := range s.names {
		if v := float64(row[c]); !math.IsNaN(v) {
			out[name] = v
		}
	}
	return out
}

// encoded is the form of a series in a file.
type encoded struct {
	Names    []string
	Archives []archive
}

// MarshalBinary implements encoding.BinaryMarshaler.
func (s *Series) MarshalBinary() ([]byte, error) {
	s.ready()
	var b bytes.Buffer
	err := gob.NewEncoder(&b).Encode(encoded{s.names, s.archives})
	return b.Bytes(), err
}

// UnmarshalBinary implements encoding.BinaryUnmarshaler. Data that does not hold together is refused, and changes nothing.
func (s *Series) UnmarshalBinary(data []byte) error {
	var e encoded
	if err := gob.NewDecoder(bytes.NewReader(data)).Decode(&e); err != nil {
		return fmt.Errorf("read measurements: %w", err)
	}
	same := func(a, b archive) bool { return a.Step == b.Step && a.Keep == b.Keep && b.whole(len(e.Names)) }
	if !slices.EqualFunc(archives(), e.Archives, same) {
		return errors.New("read measurements: unsupported format or corrupt data")
	}
	s.names, s.archives = e.Names, e.Archives
	return nil
}

func (a archive) whole(width int) bool {
	return len(a.Mean) == len(a.At)*width && len(a.Most) == len(a.Mean) && int64(len(a.At)) <= a.Keep &&
		len(a.Sum) == width && len(a.Top) == width && len(a.Count) == width
}
