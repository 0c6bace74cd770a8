package report

import (
	"cmp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/study/result"
)

// comparedStorage is a storage with its experiments.
type comparedStorage struct {
	result.Storage
	label       string
	experiments []*result.Experiment
}

func (c comparedStorage) values(metric string) (all []float64) {
	for _, e := range c.experiments {
		// Migrations verify the writes too, but only a failover can lose any.
		if metric != result.Lost || e.Kind == result.Recovery {
			all = append(all, e.Values(metric)...)
		}
	}
	return all
}

func (c comparedStorage) stats(metric string) result.Stats { return result.Describe(c.values(metric)) }

// measure is a row of the comparison; with charted set, also a panel of its figure.
type measure struct {
	metric, name, unit string
	charted            bool
}

func (l language) measures() []measure {
	return []measure{
		{result.SyncWriteMS, l.t("Synchronous write, 4 KiB", "Tulis sinkron, 4 KiB"), "ms", true},
		{result.SyncWriteP99MS, l.t("The same, 99th percentile", "Tulis sinkron, persentil ke-99"), "ms", false},
		{result.RandomReadMS, l.t("Random read, 4 KiB", "Baca acak, 4 KiB"), "ms", false},
		{result.WriteMiBPS, l.t("Sequential write", "Tulis berurutan"), "MiB/s", true},
		{result.ReadMiBPS, l.t("Sequential read", "Baca berurutan"), "MiB/s", false},
		{result.SnapshotS, "Snapshot", "s", false},
		{result.CloneS, l.t("Clone", "Klon"), "s", false},
		{result.SyncS, l.t("Replica sync", "Sinkronisasi replika"), "s", false},
		{result.DowntimeMS, l.t("Migration downtime", "Waktu henti migrasi"), "ms", true},
		{result.TotalMS, l.t("Migration total time", "Waktu total migrasi"), "ms", false},
		{result.RecoveryS, l.t("Recovery", "Pemulihan"), "s", true},
		{result.Lost, l.t("Lost per failover", "Hilang per failover"), l.t("writes", "penulisan"), true},
		{result.LostS, l.t("Period of lost writes", "Periode penulisan yang hilang"), "s", false},
		{result.NodesCPUS, l.t("CPU time of all nodes", "Waktu CPU semua node"), "s", false},
		{result.DaemonCPUS, l.t("CPU time of the daemons", "Waktu CPU daemon"), "s", false},
		{result.DaemonMiB, l.t("Memory of the daemons", "Memori daemon"), "MiB", true},
		{result.NetworkMiB, l.t("Network traffic", "Lalu lintas jaringan"), "MiB", false},
	}
}

func (d *document) storage(experiments []*result.Experiment) section {
	sec := section{
		title: d.t("ZFS replication or Ceph, with NFS as the fallback?",
			"Replikasi ZFS atau Ceph, dengan NFS sebagai alternatif?"),
		slideTitle: d.t("Answer: the choice of storage", "Jawaban: pilihan penyimpanan"),
	}
	var all []comparedStorage
	header := []string{d.t("Measurement", "Pengukuran"), "n"}
	for _, s := range d.study.Environment.Storages {
		own := slices.DeleteFunc(slices.Clone(experiments), func(e *result.Experiment) bool {
			return e.Storage != s.Name || len(e.Trials) == 0
		})
		if len(own) > 0 {
			all, header = append(all, comparedStorage{s, d.storageName(s.Name), own}),
				append(header, d.storageName(s.Name))
		}
	}
	d.answerStorage(&sec, all)
	c, rows, panels := &canvas{language: d.language}, [][]string{header}, 0
	for _, m := range d.measures() {
		row := []string{m.name + " (" + m.unit + ")", ""}
		var bars []bar
		var counts []float64
		for i, s := range all {
			stats := s.stats(m.metric)
			row, bars = append(row, d.spread(stats)), append(bars, d.statsBar(s.label, palette(i), s.values(m.metric)))
			if stats.N > 0 {
				counts = append(counts, float64(stats.N))
			}
		}
		if counts == nil {
			continue
		}
		row[1] = strings.Join(slices.Compact([]string{d.number(slices.Min(counts)), d.number(slices.Max(counts))}), "–")
		if rows = append(rows, row); m.charted {
			a := c.grid(panels, 3, 0, 26+axisHeight+max(70, 28*float64(len(all))))
			c.title(a.x+8, a.y+12, fromX, m.name)
			c.bars(area{a.x, a.y + 26, a.w - 6, a.h - 26}, bars, m.unit, 0)
			panels++
		}
	}
	if panels == 0 {
		return sec
	}
	sec.paragraph(d.t(
		"The same guest did the same work on each storage. For I/O, it wrote and read 64 MiB sequentially, "+
			"and made 200 random writes and reads of 4 KiB; CPU time and traffic are those of this work, "+
			"and reads can come from a cache. Recovery follows a power cut. With asynchronous replication, "+
			"repeated power cuts are spread evenly over the 10 s between two syncs.",
		"Guest yang sama melakukan pekerjaan yang sama pada setiap penyimpanan. Untuk I/O, guest menulis dan membaca "+
			"64 MiB secara berurutan, serta melakukan 200 penulisan dan pembacaan acak 4 KiB; "+
			"waktu CPU dan lalu lintas dihitung untuk pekerjaan ini, dan pembacaan dapat berasal dari cache. "+
			"Pemulihan diukur setelah listrik padam. Pada replikasi asinkron, pemadaman berulang disebar merata "+
			"dalam 10 s di antara dua sinkronisasi."))
	sec.figure("storage", d.t("The storages compared", "Perbandingan penyimpanan"), d.t(
		"The storages compared. Bars are medians, and dots are trials. Lower is better, except for throughput "+
			"in MiB/s.",
		"Perbandingan penyimpanan. Batang menunjukkan median dan titik menunjukkan percobaan. "+
			"Makin kecil makin baik, kecuali throughput dalam MiB/s."), c)
	sec.table("", d.t("All measurements by storage.", "Semua pengukuran menurut penyimpanan."), rows)
	return sec
}

func (d *document) answerStorage(sec *section, all []comparedStorage) {
	if len(all) == 0 {
		return
	}
	var met, lossy []string
	for _, v := range d.study.Verdicts() {
		if i := slices.IndexFunc(all, func(c comparedStorage) bool {
			return c.Name == v.Storage
		}); i >= 0 && v.Outcome == result.Met {
			met = append(met, all[i].label)
		} else if i >= 0 && v.Loss().Outcome == result.Missed {
			lossy = append(lossy, all[i].label)
		}
	}
	answer := d.t("No storage was shown to meet all four criteria.",
		"Tidak ada penyimpanan yang terbukti memenuhi keempat kriteria.")
	if met != nil {
		answer = d.t("%s met all four criteria.", "%s memenuhi keempat kriteria.", d.join(met))
	}
	if lossy != nil {
		answer += " " + d.t("%s lost acknowledged writes.", "%s kehilangan penulisan yang sudah terkonfirmasi.",
			d.join(lossy))
	}
	sec.addAnswer(answer)
	if !d.study.BothWorkloads {
		sec.addAnswer(d.t("Data loss was judged only by the ledger.", "Kehilangan data hanya dinilai dengan ledger."))
	}
	for _, c := range all {
		others := d.study.Select(func(e *result.Experiment) bool {
			onEach := slices.Contains(c.experiments, e) || strings.HasPrefix(e.Name, "container-storage-") ||
				hasParallelWrites(e)
			return e.Storage == c.Name && len(e.Trials) > 0 && !onEach
		})
		if len(others) > 0 && !slices.Contains(met, c.label) {
			sec.addAnswer(d.t("The verdict on %s includes %s that the other storages did not undergo.",
				"Penilaian terhadap %s mencakup %s yang tidak dijalankan pada penyimpanan lain.",
				c.label, d.count(len(others), "experiment", "eksperimen")))
		}
	}
	for _, c := range all {
		if lost := c.stats(result.Lost); c.Scheduled() && lost.Max > 0 {
			sec.addAnswer(d.t("A failover on %s lost up to the last %s s of writes, so it suits only guests that can "+
				"afford that.",
				"Failover pada %s menyebabkan hilangnya data yang ditulis hingga %s s terakhir, sehingga hanya cocok "+
					"untuk guest yang dapat menoleransinya.",
				c.label, c.stats(result.LostS).Max))
		}
	}
	extremes := func(metric string) (low, high comparedStorage, ok bool) {
		have := slices.DeleteFunc(slices.Clone(all), func(c comparedStorage) bool { return c.stats(metric).N == 0 })
		slices.SortStableFunc(have, func(a, b comparedStorage) int {
			return cmp.Compare(a.stats(metric).Median, b.stats(metric).Median)
		})
		if len(have) < 2 {
			return low, high, false
		}
		return have[0], have[len(have)-1], true
	}
	if low, high, ok := extremes(result.SyncWriteMS); ok {
		sec.addAnswer(d.t("A synchronous write was fastest on %s (%s ms) and slowest on %s (%s ms).",
			"Penulisan sinkron paling cepat pada %s (%s ms) dan paling lambat pada %s (%s ms).",
			low.label, low.stats(result.SyncWriteMS).Median, high.label, high.stats(result.SyncWriteMS).Median))
	}
	if low, high, ok := extremes(result.DaemonMiB); ok {
		sec.addAnswer(d.t("The daemons needed from %s MiB of memory (%s) to %s MiB (%s).",
			"Daemon membutuhkan memori dari %s MiB (%s) hingga %s MiB (%s).",
			low.stats(result.DaemonMiB).Median, low.label, high.stats(result.DaemonMiB).Median, high.label))
	}
	for _, c := range all {
		switch {
		case !slices.Contains(met, c.label):
		case c.Synchronous:
			sec.addAnswer(d.t(
				"%s lost no write and needs no shared storage, but it protects only VMs, and fails over "+
					"automatically only while the replica is in sync.",
				"%s tidak kehilangan data dan tidak memerlukan penyimpanan bersama, tetapi hanya melindungi VM, dan "+
					"failover otomatis hanya terjadi selama replikanya mutakhir.", c.label))
		case c.Type == "rbd":
			sec.addAnswer(d.t("%s lost no write and needs no separate server, so it is the first choice if the nodes "+
				"can spare its memory.",
				"%s tidak kehilangan data dan tidak memerlukan server terpisah, sehingga menjadi pilihan pertama "+
					"jika memori node mencukupi.", c.label))
		case c.Type == "nfs":
			sec.addAnswer(d.t("%s works as a fallback, but all guests depend on its server, whose failure was not "+
				"tested.",
				"%s layak sebagai alternatif, tetapi semua guest bergantung pada servernya, "+
					"yang kegagalannya tidak diuji.", c.label))
		}
	}
}

func (d *document) ksm(all []*result.Experiment) section {
	sec := section{
		title:      d.t("How much memory does KSM save?", "Berapa banyak memori yang dihemat KSM?"),
		slideTitle: d.t("Memory deduplication (KSM)", "Deduplikasi memori (KSM)"),
	}
	for _, e := range measured(all, result.SavedMiB) {
		saved, guests := e.Stats(result.SavedMiB), e.Stats(result.GuestsMiB).Median
		if !d.study.Lab() {
			sec.addAnswer(d.t("KSM was saving %s MiB on all nodes, while running guests had %s MiB configured.",
				"KSM menghemat %s MiB di semua node, sementara guest yang berjalan dikonfigurasi dengan %s MiB.",
				saved.Median, guests))
			sec.addAnswer(d.t("Sauh starts KSM only when a node runs short of memory, which the study does not "+
				"provoke.",
				"Sauh menjalankan KSM hanya ketika memori node menipis, dan studi ini tidak memicu keadaan itu."))
			continue
		}
		sec.addAnswer(d.t("With %s of %s MiB on one node, KSM saved %s MiB, or %s\u00a0%% of their memory (n = %d).",
			"Dengan %s bermemori %s MiB pada satu node, KSM menghemat %s MiB, atau %s\u00a0%% dari seluruh memorinya "+
				"(n = %d).",
			d.count(e.Guests, "identical guest", "guest identik"), guests/float64(max(1, e.Guests)), d.spread(saved),
			e.Stats(result.SavedPct).Median, saved.N))
		sec.addAnswer(d.t("Kernel samepage merging (KSM) stores identical memory pages of guests only once.",
			"Kernel samepage merging (KSM) menyimpan halaman memori guest yang identik hanya satu kali."))
		sec.addAnswer(d.t("The node was made to report a memory shortage, which starts KSM, "+
			"and the scan was accelerated.",
			"Node dibuat melaporkan kekurangan memori agar KSM berjalan, dan pemindaiannya dipercepat."))
		sec.paragraph(d.t("The saving is the kernel's count for the whole machine, so it would include other virtual "+
			"machines that ran there.",
			"Penghematan ini dihitung oleh kernel untuk seluruh mesin, sehingga mesin virtual lain yang berjalan di "+
				"sana ikut terhitung."))
	}
	return sec
}
