package result

import (
	"fmt"
	"math"
	"slices"
)

// BaselineRatio is the target for downtime and total time, relative to bare QMP with the same CPU priority.
const BaselineRatio = 1.1

const (
	// MinPairs is the smallest number of pairs that has a 95 % interval.
	MinPairs = 6
	// UsefulPairs is a multiple of the four trials in which order and direction balance out. Its interval leaves out
	// the five lowest and the five highest ratios.
	UsefulPairs = 20
)

// Ratio compares Sauh with bare QMP at equal CPU priority, pair by pair.
type Ratio struct {
	Pairs int `json:"pairs"`
	// Median, Min and Max describe the ratios of the pairs.
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
	// Low and High are the 95 % confidence interval of the median, and nil with fewer than MinPairs. They are rounded
	// outward to hundredths, so that the printed interval always explains the outcome.
	Low  *float64 `json:"low"`
	High *float64 `json:"high"`
	// Outcome is Met if the interval is at or below BaselineRatio, Missed if it is above, and otherwise Inconclusive.
	Outcome Outcome `json:"outcome"`
}

// Compare judges pairs of Sauh's value and the baseline's. It ignores a pair with a value that is not positive, and
// returns nil if none is left.
//
// The interval is that of the sign test, because it holds for any distribution, however few and skewed the ratios are.
func Compare(pairs [][2]float64) *Ratio {
	var ratios []float64
	for _, p := range pairs {
		if p[0] > 0 && p[1] > 0 {
			ratios = append(ratios, p[0]/p[1])
		}
	}
	if ratios == nil {
		return nil
	}
	s := Describe(ratios)
	r := &Ratio{Pairs: s.N, Median: s.Median, Min: s.Min, Max: s.Max, Outcome: Inconclusive}
	k := intervalRank(s.N)
	if k == 0 {
		return r
	}
	slices.Sort(ratios)
	const slack = 1e-9 // 100 × 1.1 is slightly more than 110 in floating point
	r.Low, r.High = new(math.Floor(100*ratios[k-1]+slack)/100), new(math.Ceil(100*ratios[s.N-k]-slack)/100)
	switch {
	case *r.High <= BaselineRatio:
		r.Outcome = Met
	case *r.Low > BaselineRatio:
		r.Outcome = Missed
	}
	return r
}

// intervalRank returns the largest k for which the median lies between the kth lowest and the kth highest of n values
// with a probability of at least 95 %, or 0. The number of values below the median is binomial with p = 1/2.
func intervalRank(n int) int {
	logProbability, tail := -float64(n)*math.Ln2, 0.0 // a logarithm, because 2⁻ⁿ underflows
	for k := 0; ; k++ {
		if tail += math.Exp(logProbability); tail > 0.025 {
			return k
		}
		logProbability += math.Log(float64(n-k) / float64(k+1))
	}
}

// Interval is the confidence interval for a table in English.
func (r *Ratio) Interval() string {
	if r.Low == nil || r.High == nil {
		return "too few pairs"
	}
	return fmt.Sprintf("%.2f–%.2f", *r.Low, *r.High)
}

// MorePairs suggests the number of pairs for a run after an inconclusive one. Four times as many halve the interval.
func MorePairs(pairs int) int { return max(UsefulPairs, 4*pairs) }

// Ratio compares DowntimeMS or TotalMS with the baseline of the same trial, or is nil without a pair. A failed trial
// is left out and may have been the slow one, so the target then does not count as met.
func (e *Experiment) Ratio(metric string) *Ratio {
	tuned := map[string]string{DowntimeMS: TunedDowntimeMS, TotalMS: TunedTotalMS}[metric]
	var pairs [][2]float64
	for _, t := range e.Trials {
		if t.Error == "" {
			pairs = append(pairs, [2]float64{t.Values[metric], t.Values[tuned]})
		}
	}
	r := Compare(pairs)
	if r != nil && len(e.Errors()) > 0 {
		r.Outcome = worse(r.Outcome, Inconclusive)
	}
	return r
}

// Ratios returns the ratios that the experiment has, by metric.
func (e *Experiment) Ratios() map[string]*Ratio {
	all := map[string]*Ratio{}
	for _, metric := range []string{DowntimeMS, TotalMS} {
		if r := e.Ratio(metric); r != nil {
			all[metric] = r
		}
	}
	return all
}
