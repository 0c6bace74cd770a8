package report

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/study/result"
)

func (d *document) migration(all []*result.Experiment) section {
	sec := section{
		title: d.t("What does live migration cost under different loads?",
			"Seberapa besar dampak migrasi langsung pada berbagai beban?"),
		slideTitle: d.t("Answer: the cost of live migration", "Jawaban: dampak migrasi langsung"),
	}
	done := measured(all, result.DowntimeMS)
	if len(done) == 0 {
		return sec
	}
	loads := slices.DeleteFunc(slices.Clone(done), func(e *result.Experiment) bool { return e.Kind == result.Drain })
	if own := slices.DeleteFunc(slices.Clone(loads), func(e *result.Experiment) bool {
		return strings.Contains(e.Name, "-baseline-")
	}); len(own) > 0 {
		loads = own
	}
	// The stress test follows the workloads.
	slices.SortStableFunc(loads, func(a, b *result.Experiment) int { return cmp.Compare(a.Kind, b.Kind) })
	d.answerMigration(&sec, all, loads)
	sec.paragraph(d.t(
		"Pre-copy migration has three phases. QEMU first copies all memory while the guest runs. It then copies, "+
			"round by round, the pages that the guest has changed meanwhile. Finally it pauses the guest and sends "+
			"the rest (stop and copy).",
		"Migrasi pre-copy terdiri atas tiga fase. Mula-mula QEMU menyalin seluruh memori selagi guest berjalan. "+
			"Kemudian, putaran demi putaran, QEMU menyalin halaman yang telah diubah guest. Terakhir, "+
			"guest dijeda dan sisanya dikirim (stop and copy)."))
	if len(loads) > 0 {
		d.downtimes(&sec, loads)
		d.phases(&sec, measured(loads, result.FirstCopyMS))
		d.migrationDetail(&sec, measured(loads, result.PingDuringMS))
	}
	for _, e := range done {
		if e.Kind == result.Stress {
			d.stress(&sec, e)
		}
	}
	d.baseline(&sec, withRatios(done))
	return sec
}

// loadName names an experiment's workload. It marks unencrypted migrations, because two experiments can
// differ only in that.
func (d *document) loadName(e *result.Experiment) string {
	if e.Insecure {
		return d.load(e) + d.t(", unencrypted", ", tanpa enkripsi")
	}
	return d.load(e)
}

func (d *document) answerMigration(sec *section, all, loads []*result.Experiment) {
	downtime := result.Observed(result.DowntimeMS, all...)
	against := d.t("below the limit of 1 s", "di bawah batas 1 s")
	if downtime.Max >= result.DowntimeLimitMS {
		against = d.t("which exceeds the limit of 1 s", "yang melampaui batas 1 s")
	}
	count := d.count(downtime.N, "migration", "migrasi")
	if others := result.Observed(result.DowntimeMS, measured(all, result.TunedDowntimeMS)...).N; others > 0 &&
		others < downtime.N {
		count += d.t(" (%d of them for the comparison with bare QEMU)",
			" (%d di antaranya untuk perbandingan dengan QEMU murni)", others)
	}
	sec.addAnswer(d.t("In %s, the longest downtime was %s ms, %s.", "Dalam %s, waktu henti terlama adalah %s ms, %s.",
		count, downtime.Max, against))
	if len(loads) == 1 {
		sec.addAnswer(d.t("The median downtime was %s ms.", "Median waktu hentinya %s ms.",
			loads[0].Stats(result.DowntimeMS).Median))
	}
	if len(loads) > 1 {
		short, long := slices.MinFunc(loads, byMedian(result.DowntimeMS)),
			slices.MaxFunc(loads, byMedian(result.DowntimeMS))
		sec.addAnswer(d.t("The median downtime ranged from %s ms (%s) to %s ms (%s).",
			"Median waktu henti berkisar dari %s ms (%s) hingga %s ms (%s).",
			short.Stats(result.DowntimeMS).Median, lower(d.loadName(short)), long.Stats(result.DowntimeMS).Median,
			lower(d.loadName(long))))
		fast, slow := slices.MinFunc(loads, byMedian(result.TotalMS)), slices.MaxFunc(loads, byMedian(result.TotalMS))
		sec.addAnswer(d.t("The median total time ranged from %s s (%s) to %s s (%s).",
			"Median waktu total berkisar dari %s s (%s) hingga %s s (%s).",
			fast.Stats(result.TotalMS).Median/1000, lower(d.loadName(fast)), slow.Stats(result.TotalMS).Median/1000,
			lower(d.loadName(slow))))
	}
	for _, e := range measured(loads, result.Frames) {
		lost := e.Stats(result.LostFrames).Sum
		sec.addAnswer(d.t("The video lost %s of %s frames in %s, with %s; the longest pause was %s ms.",
			"Video kehilangan %s dari %s frame dalam %s dan tersendat %s; jeda terlama %s ms.",
			lost, lost+e.Stats(result.Frames).Sum, d.count(e.Stats(result.Frames).N, "migration", "migrasi"),
			d.count(int(e.Stats(result.Stalls).Sum), "stall", "kali"), e.Stats(result.VideoPauseMS).Max))
	}
	for _, e := range measured(loads, result.FileMiBPS) {
		if e.Status() == result.Done {
			sec.addAnswer(d.t("Every download arrived intact, at a median of %s MiB/s; the longest pause was %s ms.",
				"Setiap unduhan tiba dengan utuh, dengan median %s MiB/s; jeda terlama %s ms.",
				e.Stats(result.FileMiBPS).Median, e.Stats(result.FilePauseMS).Max))
		}
	}
}

func (d *document) downtimes(sec *section, loads []*result.Experiment) {
	var bars []bar
	rows := [][]string{{
		d.t("Load", "Beban"), "n", d.t("Downtime (ms)", "Waktu henti (ms)"), d.t("Total time (ms)", "Waktu total (ms)"),
		d.t("Ping before (ms)", "Ping sebelum migrasi (ms)"), d.t("Ping during (ms)", "Ping saat migrasi (ms)"),
		d.t("Ping loss (%%)", "Ping hilang (%%)"),
	}}
	for _, e := range loads {
		bars = append(bars, d.statsBar(d.loadName(e), blue, e.Values(result.DowntimeMS)))
		rows = append(rows, []string{
			d.loadName(e), strconv.Itoa(e.Stats(result.DowntimeMS).N), d.spread(e.Stats(result.DowntimeMS)),
			d.spread(e.Stats(result.TotalMS)),
			d.median(e.Stats(result.PingBeforeMS)), d.median(e.Stats(result.PingDuringMS)),
			d.spread(e.Stats(result.PingLossPct)),
		})
	}
	sec.figure("downtime", d.t("Downtime by load", "Waktu henti menurut beban"), d.t(
		"Downtime by load. Bars and numbers are medians, and each dot is one migration. The criterion is 1,000 ms.",
		"Waktu henti menurut beban. Batang dan angka menunjukkan median, dan setiap titik adalah satu migrasi. "+
			"Kriterianya 1.000 ms."),
		d.barChart(bars, d.t("downtime (ms)", "waktu henti (ms)"), result.DowntimeLimitMS,
			key{blue, "Median"}, key{ink, d.t("One migration", "Satu migrasi")}))
	sec.table("", d.t(
		"Live migration by load. The video is H.264, 640×360 at 25 frames per second, sent over UDP and decoded by "+
			"ffmpeg; a pause of 200 ms counts as a stall. Files have 64 MiB. The dirty rate is how fast the guest "+
			"tries to rewrite 128 MiB of incompressible memory.",
		"Migrasi langsung menurut beban. Videonya H.264, 640×360, 25 frame per detik, dikirim lewat UDP dan didekode "+
			"oleh ffmpeg; jeda 200 ms dihitung sebagai tersendat. Berkas berukuran 64 MiB. "+
			"Laju dirty adalah kecepatan yang diminta dari guest untuk menulis ulang 128 MiB memori yang tidak dapat "+
			"dikompresi."), rows)
}

func (d *document) phases(sec *section, loads []*result.Experiment) {
	if len(loads) == 0 {
		return
	}
	colors := []string{blue, yellow, red, grey}
	var bars []bar
	var keys []key
	var curves []curve
	for i, e := range loads {
		t := e.Typical(result.TotalMS)
		b := bar{label: d.loadName(e), colors: colors, text: d.number(t.Values[result.TotalMS] / 1000)}
		for _, metric := range []string{result.FirstCopyMS, result.IterativeMS, result.StopCopyMS, result.OverheadMS} {
			b.parts = append(b.parts, t.Values[metric]/1000)
		}
		rounds := curve{color: palette(i), line: true, marked: true}
		for _, r := range t.Rounds {
			rounds.points = append(rounds.points, result.Point{float64(r.Round), max(float64(r.Bytes)/(1<<20), 0.01)})
		}
		if bars = append(bars, b); e.Kind != result.Stress || len(loads) == 1 {
			curves, keys = append(curves, rounds), append(keys, key{palette(i), d.loadName(e)})
		}
	}
	sec.figure("phases", d.t("The three phases of pre-copy", "Tiga fase pre-copy"), d.t(
		"The total time of the median migration under each load, by phase. Setup and cleanup start and end the QEMU "+
			"processes.",
		"Waktu total migrasi median pada setiap beban, menurut fase. Persiapan dan pembersihan memulai dan "+
			"mengakhiri proses QEMU."),
		d.barChart(bars, d.t("total time (s)", "waktu total (s)"), 0,
			key{blue, d.t("1. First copy", "1. Salinan pertama")},
			key{yellow, d.t("2. Iterative copy", "2. Salinan berulang")},
			key{red, "3. Stop and copy"}, key{grey, d.t("Setup and cleanup", "Persiapan dan pembersihan")}))
	c := &canvas{language: d.language, height: 320}
	top := c.legend(keys...)
	c.plot(area{0, top, chartWidth, c.height - top}, plot{
		title: d.t("Data sent (MiB, logarithmic)", "Data terkirim (MiB, logaritmik)"), xName: d.t("round", "putaran"),
		curves: curves, log: true, whole: true,
	})
	sec.figure("rounds", d.t("Data sent in each round", "Data terkirim pada setiap putaran"), d.t(
		"The same migrations, round by round, as sent. Round 1 is the first copy, and the last point includes stop "+
			"and copy. Rounds that were too short to measure separately share a point.",
		"Migrasi yang sama, per putaran, sebagaimana dikirim. Putaran 1 adalah salinan pertama, "+
			"dan titik terakhir mencakup stop and copy. Putaran yang terlalu singkat untuk diukur sendiri digabung "+
			"dalam satu titik."), c)
}

// migrationDetail shows one migration in detail, under video streaming if that was measured.
func (d *document) migrationDetail(sec *section, loads []*result.Experiment) {
	if len(loads) == 0 {
		return
	}
	e := loads[max(0, slices.IndexFunc(loads, func(e *result.Experiment) bool { return e.Load == result.Video }))]
	t := e.Typical(result.DowntimeMS)
	during, axis := [2]float64{
		0, t.Values[result.TotalMS] / 1000,
	}, d.t("seconds since the start of the migration", "detik sejak migrasi dimulai")
	replies := slices.DeleteFunc(slices.Clone(t.Series[result.PingSeries]),
		func(p result.Point) bool { return p[1] < 0 })
	c := &canvas{language: d.language, height: 320}
	migrating := key{shadeColor, d.t("Migration", "Migrasi")}
	top := c.legend(key{blue, d.t("Reply", "Balasan")}, key{red, d.t("Lost ping", "Ping hilang")}, migrating)
	x, top := c.plot(area{0, top, chartWidth, c.height - top}, plot{
		title: d.t("Ping latency (ms, logarithmic)", "Latensi ping (ms, logaritmik)"), xName: axis, log: true,
		shade:  during,
		curves: []curve{{color: blue, points: replies, marked: true}},
	})
	for _, p := range t.Series[result.PingSeries] {
		if p[1] < 0 {
			c.rect(x.at(p[0])-1, top, 2, 12, red)
		}
	}
	sec.figure("ping", d.t("Ping during one migration", "Ping selama satu migrasi"), d.t(
		"Ping latency during a typical migration (%s), which lasts for the shaded period. The peak is the pause of "+
			"the guest. Red marks at the top are lost pings; this migration lost %s %%.",
		"Latensi ping selama migrasi yang representatif (%s), yang berlangsung pada area berarsir. "+
			"Puncaknya adalah saat guest dijeda. Tanda merah di bagian atas menunjukkan ping yang hilang; "+
			"pada migrasi ini, %s %% ping hilang.",
		lower(d.loadName(e)), t.Values[result.PingLossPct]), c)

	c = &canvas{language: d.language}
	top = c.legend(key{blue, d.t("Source node", "Node asal")}, key{orange, d.t("Target node", "Node tujuan")},
		migrating)
	for i, p := range [][3]string{
		{d.t("CPU (%% of one core)", "CPU (%% dari satu inti)"), result.SourceCPUPct, result.TargetCPUPct},
		{d.t("Memory (MiB)", "Memori (MiB)"), result.SourceMiB, result.TargetMiB},
	} {
		c.plot(c.grid(i, 2, top, 270), plot{title: p[0], xName: axis, shade: during, curves: []curve{
			{color: blue, points: t.Series[p[1]], line: true}, {color: orange, points: t.Series[p[2]], line: true},
		}})
	}
	sec.figure("resources", d.t("CPU and memory of both nodes", "CPU dan memori kedua node"), d.t(
		"CPU and memory of both nodes during the same migration. The guest's memory exists twice until the source's "+
			"QEMU exits.",
		"CPU dan memori kedua node selama migrasi yang sama. Memori guest ada di dua tempat hingga QEMU di node asal "+
			"berakhir."), c)
	rows := [][]string{{
		d.t("Load", "Beban"), d.t("Rounds", "Putaran"), d.t("Dirty rate (MiB/s)", "Laju dirty (MiB/s)"),
		d.t("Sent (MiB)", "Terkirim (MiB)"), d.t("Source CPU (%%)", "CPU asal (%%)"),
		d.t("Target CPU (%%)", "CPU tujuan (%%)"), d.t("Source memory (MiB)", "Memori asal (MiB)"),
		d.t("Target memory (MiB)", "Memori tujuan (MiB)"),
	}}
	for _, e := range loads {
		row := []string{d.loadName(e), d.spread(e.Stats(result.Rounds))}
		for _, metric := range []string{
			result.DirtyMiBPS, result.SentMiB, result.SourceCPUPct, result.TargetCPUPct, result.SourceMiB,
			result.TargetMiB,
		} {
			row = append(row, d.median(e.Stats(metric)))
		}
		rows = append(rows, row)
	}
	sec.table("", d.t(
		"Resources for a migration. The dirty rate is the highest that QEMU counted; it counts a page that is "+
			"rewritten only once, so it can stay below the requested rate. CPU is the mean, in percent of one core, "+
			"and memory is the peak; both include the guest.",
		"Sumber daya untuk satu migrasi. Laju dirty adalah nilai tertinggi yang dihitung QEMU; halaman yang ditulis "+
			"berulang dihitung satu kali, sehingga nilainya dapat berada di bawah laju yang diminta. "+
			"CPU adalah rata-rata, dalam persen satu inti, dan memori adalah nilai puncaknya; "+
			"keduanya mencakup guest."), rows)
}

func (d *document) stress(sec *section, e *result.Experiment) {
	series := curve{color: blue, line: true, marked: true}
	for i, t := range e.Trials {
		if v, ok := t.Values[result.DowntimeMS]; ok {
			series.points = append(series.points, result.Point{float64(i + 1), v})
		}
	}
	c := &canvas{language: d.language, height: 260}
	c.plot(area{0, 0, chartWidth, c.height}, plot{
		title: d.t("Downtime (ms)", "Waktu henti (ms)"), xName: d.t("migration", "migrasi ke-"),
		curves: []curve{series}, whole: true,
	})
	finding := d.t("Back and forth: %d of %s failed, and %s acknowledged writes were lost.",
		"Bolak-balik: %d dari %s gagal, dan %s penulisan terkonfirmasi hilang.",
		len(e.Errors()), d.count(len(e.Trials), "migration", "migrasi"), d.lost(e))
	sec.figure("stress", d.t("Migrating back and forth", "Migrasi bolak-balik"),
		d.t("The downtime of consecutive migrations. ", "Waktu henti pada migrasi berturut-turut. ")+finding, c)
	sec.addAnswer(finding)
}
