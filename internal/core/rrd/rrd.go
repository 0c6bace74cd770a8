// Package rrd is a round-robin database. It stores measurements in bounded space: the last day by the minute, and older
// data as averages and maxima over increasingly long steps.
//
// It is pure: internal/agent reads the counters, the clock and the files.
//
// Invariants: a [Frame] shows each step once, and only after the step has ended. A step without measurements has no
// values, never zeros. The space is bounded even if the clock jumps. Start reading with [Series].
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

// Frames returns the time frames of Proxmox VE 9 by their API names, and one for the last minute.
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
	Values map[string]float64 // by name; omits values that were not measured, and is nil if none was
}

// Series is the measurement history of one object. The zero value is an empty series. It is not safe for concurrent
// use.
type Series struct {
	names    []string // column names, in order of first appearance
	archives []archive
}

// archive holds the rows for one step length, in the order of measurement. Its field names are part of the gob
// encoding.
type archive struct {
	Step, Keep int64
	At         []int64   // when each row began; ascending, unless the clock was set back
	Mean, Most []float32 // averages and maxima, one per row and column; NaN for none
	// Start time and per-column accumulators of the current step.
	Open  int64
	Sum   []float64
	Top   []float64
	Count []float64
}

// Add records the values measured at now, ignoring NaN. If a step repeats because the clock was set back, the later
// measurements win.
func (s *Series) Add(now time.Time, values map[string]float64) {
	s.ready()
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !slices.Contains(s.names, name) {
			s.widen(name)
		}
	}
	for i := range s.archives {
		a := &s.archives[i]
		a.advance(now.Unix())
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

// archives returns empty archives that cover all frames.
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

// advance closes the current step unless now is in it or in the previous one. Setting the clock back by a second thus
// cannot discard half a week.
func (a *archive) advance(now int64) {
	at := now - now%a.Step
	if at == a.Open || at == a.Open-a.Step {
		return
	}
	a.closeStep()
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

// closeStep appends the current step as a row, dropping the oldest row if the archive is full.
func (a *archive) closeStep() {
	if !slices.ContainsFunc(a.Count, func(n float64) bool { return n > 0 }) {
		return
	}
	if width := len(a.Sum); len(a.At) >= int(a.Keep) {
		a.At, a.Mean, a.Most = slices.Delete(a.At, 0, 1), slices.Delete(a.Mean, 0, width),
			slices.Delete(a.Most, 0, width)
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

// Prepend adds the rows of before that predate s to the front of s. before must not be used afterwards.
func (s *Series) Prepend(before *Series) {
	s.ready()
	before.ready()
	for _, name := range before.names {
		if !slices.Contains(s.names, name) {
			s.widen(name)
		}
	}
	columns := make([]int, len(s.names)) // the corresponding columns of before
	for c, name := range s.names {
		if !slices.Contains(before.names, name) {
			before.widen(name)
		}
		columns[c] = slices.Index(before.names, name)
	}
	for i := range s.archives {
		s.archives[i].prepend(&before.archives[i], columns)
	}
}

func (a *archive) prepend(before *archive, columns []int) {
	before.closeStep()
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

// Rows returns the completed steps of f, which must be one of [Frames], oldest first. The values are averages, or
// maxima if greatest is set.
func (s *Series) Rows(now time.Time, f Frame, greatest bool) []Row {
	end := now.Unix() - now.Unix()%f.Step
	out := make([]Row, f.Rows)
	for i := range out {
		out[i].At = end - int64(f.Rows-i)*f.Step
	}
	s.ready()
	a := &s.archives[slices.IndexFunc(s.archives, func(a archive) bool { return a.Step == f.Step })]
	if end > a.Open {
		a.advance(now.Unix())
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

// named returns the values of one row by column name.
func (s *Series) named(row []float32) map[string]float64 {
	out := map[string]float64{}
	for c, name := range s.names {
		if v := float64(row[c]); !math.IsNaN(v) {
			out[name] = v
		}
	}
	return out
}

// encoded is the stored form of a series.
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

// UnmarshalBinary implements encoding.BinaryUnmarshaler. It rejects inconsistent data and then leaves s unchanged.
func (s *Series) UnmarshalBinary(data []byte) error {
	var e encoded
	if err := gob.NewDecoder(bytes.NewReader(data)).Decode(&e); err != nil {
		return fmt.Errorf("read measurements: %w", err)
	}
	same := func(a, b archive) bool { return a.Step == b.Step && a.Keep == b.Keep && b.consistent(len(e.Names)) }
	if !slices.EqualFunc(archives(), e.Archives, same) {
		return errors.New("read measurements: unsupported format or corrupt data")
	}
	s.names, s.archives = e.Names, e.Archives
	return nil
}

func (a archive) consistent(width int) bool {
	return len(a.Mean) == len(a.At)*width && len(a.Most) == len(a.Mean) && int64(len(a.At)) <= a.Keep &&
		len(a.Sum) == width && len(a.Top) == width && len(a.Count) == width
}
