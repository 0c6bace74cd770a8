package report

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/study/result"
)

// BaselineRemarks state in English how live migration compares with bare QEMU. They are nil if it was not compared.
func BaselineRemarks(s *result.Study) []string {
	return (&document{study: s}).baselineRemarks(withRatios(s.Experiments))
}

// withRatios keeps the experiments that have a ratio of both the downtime and the total time.
func withRatios(all []*result.Experiment) []*result.Experiment {
	return slices.DeleteFunc(slices.Clone(all), func(e *result.Experiment) bool {
		return e.Ratio(result.DowntimeMS) == nil || e.Ratio(result.TotalMS) == nil
	})
}

func (d *document) baselineName(e *result.Experiment) string {
	switch {
	case !strings.Contains(e.Name, "-baseline-"):
		return d.loadName(e)
	case e.Insecure:
		return d.t("Unencrypted", "Tanpa enkripsi")
	}
	return d.t("Encrypted", "Terenkripsi")
}

func (d *document) baseline(sec *section, all []*result.Experiment) {
	if len(all) == 0 {
		return
	}
	c := &canvas{language: d.language}
	plain, tuned := d.t("Bare QEMU", "QEMU murni"), d.t("Bare QEMU, equal priority", "QEMU murni, prioritas sama")
	top := c.legend(key{blue, "Sauh"}, key{orange, tuned}, key{grey, plain})
	migration := d.t("Migration", "Migrasi")
	times := [][]string{{migration, d.t("Metric (ms)", "Metrik (ms)"), "n", "Sauh", plain, tuned}}
	ratios := [][]string{{
		migration, d.t("Metric", "Metrik"), d.t("Pairs", "Pasangan"), d.t("Ratio", "Rasio"),
		d.t("95\u00a0%% interval", "Selang 95\u00a0%%"), "Target ≤\u00a0" + d.fixed(result.BaselineRatio, 1),
	}}
	for i, m := range [][4]string{
		{d.t("Downtime", "Waktu henti"), result.DowntimeMS, result.TunedDowntimeMS, result.QMPDowntimeMS},
		{d.t("Total time", "Waktu total"), result.TotalMS, result.TunedTotalMS, result.QMPTotalMS},
	} {
		var bars []bar
		for _, e := range all {
			name, own, r := d.baselineName(e), e.Stats(m[1]), e.Ratio(m[1])
			if bars != nil {
				bars = append(bars, bar{})
			}
			bars = append(bars, d.statsBar("", blue, e.Values(m[1])), d.statsBar(name, orange, e.Values(m[2])),
				d.statsBar("", grey, e.Values(m[3])))
			times = append(times, []string{
				name, m[0], strconv.Itoa(own.N), d.spread(own), d.spread(e.Stats(m[3])), d.spread(e.Stats(m[2])),
			})
			interval := d.t("too few pairs", "pasangan terlalu sedikit")
			if r.Low != nil {
				interval = d.span(*r.Low, *r.High)
			}
			ratios = append(ratios, []string{
				name, m[0], strconv.Itoa(r.Pairs), d.fixed(r.Median, 2), interval,
				d.mark(r.Outcome) + d.outcome(r.Outcome),
			})
		}
		a := c.grid(i, 2, top, 24+axisHeight+max(200, 20*float64(len(bars))))
		c.title(a.x+8, a.y+10, fromX, m[0])
		c.bars(area{a.x, a.y + 24, a.w - 36, a.h - 24}, bars, "ms", 0)
	}
	sec.figure("baseline", d.t("Sauh compared with bare QEMU", "Sauh dibandingkan dengan QEMU murni"), d.t(
		"Sauh compared with an identical probe guest that is migrated with only QEMU's own commands (QMP), without a "+
			"cluster, in alternating order. Sauh raises the guest's CPU priority during the switchover, so the "+
			"baseline is shown with and without that.",
		"Sauh dibandingkan dengan guest probe identik yang dimigrasikan dengan perintah QEMU (QMP) saja, tanpa "+
			"klaster, secara bergiliran. Sauh menaikkan prioritas CPU guest saat peralihan, sehingga pembandingnya "+
			"ditampilkan dengan dan tanpa prioritas itu."), c)
	sec.table("", d.t("The times of Sauh and bare QEMU.", "Waktu Sauh dan QEMU murni."), times)
	title := d.t("Ratio to bare QEMU with equal priority", "Rasio terhadap QEMU murni berprioritas sama")
	sec.table(title, title+". "+d.t(
		"Each trial gives one pair of migrations, and the ratio is the median of the pairs' ratios. Its confidence "+
			"interval is that of the sign test, which assumes no distribution and needs %d pairs. The target is met "+
			"if the interval lies at or below it and no trial failed, and missed if the interval lies above it.",
		"Setiap percobaan menghasilkan sepasang migrasi, dan rasionya adalah median dari rasio semua pasangan. Selang "+
			"kepercayaannya berasal dari uji tanda, yang tidak mengasumsikan distribusi tertentu dan memerlukan %d "+
			"pasangan. Target terpenuhi jika seluruh selang tidak melebihi target dan tidak ada percobaan yang gagal, "+
			"dan tidak terpenuhi jika seluruh selang berada di atas target.", result.MinPairs), ratios)
	sec.answer = append(sec.answer, d.baselineRemarks(all)...)
}

func (l language) span(low, high float64) string { return l.fixed(low, 2) + "–" + l.fixed(high, 2) }

// uncertainty is a ratio's interval, or its range if it has none.
func (l language) uncertainty(r *result.Ratio) string {
	switch {
	case r.Low != nil:
		return l.t(" (95\u00a0%% interval %s)", " (selang 95\u00a0%%: %s)", l.span(*r.Low, *r.High))
	case r.Pairs > 1:
		return l.t(" (range %s)", " (rentang %s)", l.span(r.Min, r.Max))
	}
	return ""
}

// baselineRemarks returns a sentence for each experiment, and the verdict.
func (d *document) baselineRemarks(all []*result.Experiment) (remarks []string) {
	if len(all) == 0 {
		return nil
	}
	outcomes, most := map[result.Outcome]int{}, 0
	for _, e := range all {
		downtime, total := e.Ratio(result.DowntimeMS), e.Ratio(result.TotalMS)
		outcomes[downtime.Outcome]++
		outcomes[total.Outcome]++
		most = max(most, downtime.Pairs)
		pairs := d.count(downtime.Pairs, "pair", "pasangan")
		if downtime.Low == nil {
			pairs += d.t(", too few for an interval", ", terlalu sedikit untuk selang kepercayaan")
		}
		remarks = append(remarks, d.t(
			"Against bare QEMU with equal priority (%s; %s), the downtime was %s times as long%s, and the total time "+
				"%s times%s.",
			"Dibandingkan dengan QEMU murni berprioritas sama (%s; %s), waktu hentinya %s kali lipat%s dan waktu "+
				"totalnya %s kali lipat%s.",
			lower(d.baselineName(e)), pairs, d.fixed(downtime.Median, 2), d.uncertainty(downtime),
			d.fixed(total.Median, 2), d.uncertainty(total)))
	}
	target, n := d.fixed(result.BaselineRatio, 1), 2*len(all)
	switch {
	case outcomes[result.Missed] > 0:
		return append(remarks, d.t("Sauh's own target of %s was missed in %d of %d comparisons.",
			"Target Sauh sendiri, %s kali, tidak terpenuhi pada %d dari %d perbandingan.",
			target, outcomes[result.Missed], n))
	case outcomes[result.Inconclusive] > 0:
		return append(remarks, d.t(
			"This run cannot tell whether Sauh's own target of %s is met: %d of %d comparisons are inconclusive. For "+
				"more pairs, run “%s” on an idle machine.",
			"Studi ini belum dapat memastikan apakah target Sauh sendiri, %s kali, terpenuhi: %d dari %d perbandingan "+
				"tidak konklusif. Untuk menambah pasangan, jalankan “%s” pada mesin yang tidak sibuk.",
			target, outcomes[result.Inconclusive], n, d.morePairsCommand(all, result.MorePairs(most))))
	}
	return append(remarks, d.t("Sauh's own target of %s was met.", "Target Sauh sendiri, %s kali, terpenuhi.", target))
}

// morePairsCommand returns the command that repeats the comparison with more pairs of migrations. A study cannot be
// resumed with another --runs.
func (d *document) morePairsCommand(all []*result.Experiment, pairs int) string {
	if d.study.Preset == "" {
		return fmt.Sprintf("sudo sauh study run --only migration-baseline --runs %d --out pairs-%[1]d", pairs)
	}
	var workloads []string
	for _, e := range all {
		if e.Ratio(result.DowntimeMS).Outcome != result.Met || e.Ratio(result.TotalMS).Outcome != result.Met {
			workloads = append(workloads, strings.TrimPrefix(e.Name, "migration-"))
		}
	}
	return BenchCommand(workloads, pairs, all[0].Insecure)
}

// BenchCommand returns the command line that compares Sauh with bare QMP under the workloads, in that many pairs of
// migrations.
func BenchCommand(workloads []string, pairs int, insecure bool) string {
	command := fmt.Sprintf("sudo sauh bench migration --only %s --runs %d", strings.Join(workloads, ","), pairs)
	if insecure {
		command += " --insecure"
	}
	return command
}
