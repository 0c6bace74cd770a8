package report

import (
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/study/result"
)

func hasParallelWrites(e *result.Experiment) bool { return e.Load == result.ParallelWrites }

// LossRemarks returns, in English, the remarks that qualify the verdict on data loss. Two workloads verify writes: the
// ledger appends numbered records, and the integrity workload writes in parallel to random places.
func LossRemarks(s *result.Study) []string { return (&document{study: s}).lossRemarks() }

func (d *document) lossRemarks() (all []string) {
	if !d.study.BothWorkloads {
		return []string{d.ledgerOnly()}
	}
	var unchecked, unrecovered, corrupt []string
	for _, v := range d.study.Verdicts() {
		ledger, integrity := v.Loss().Workloads[0], v.Loss().Workloads[1]
		if ledger.Outcome == result.Met && integrity.Outcome == result.NotMeasured {
			unchecked = append(unchecked, d.storageName(v.Storage))
		}
		if ledger.Outcome == result.NotMeasured && integrity.Outcome == result.NotMeasured &&
			integrity.Acknowledged > 0 {
			unrecovered = append(unrecovered, d.storageName(v.Storage))
		}
		if ledger.Corrupt+integrity.Corrupt > 0 {
			corrupt = append(corrupt, d.storageName(v.Storage))
		}
	}
	if corrupt != nil {
		all = append(all, d.t("A disk was corrupted (%s).", "Ada disk yang rusak (%s).", d.join(corrupt)))
	}
	if unrecovered != nil {
		all = append(all, d.t("%s: migration lost no data, but the verdict also needs a recovery.",
			"%s: migrasi tidak menghilangkan data, tetapi penilaian juga memerlukan pemulihan.", d.join(unrecovered)))
	}
	if unchecked != nil {
		all = append(all, d.t(
			"%s: the ledger lost nothing, but the verdict also needs the integrity experiments (--only integrity).",
			"%s: ledger tidak kehilangan data, tetapi penilaian juga memerlukan eksperimen integritas (--only "+
				"integrity).",
			d.join(unchecked)))
	}
	return all
}

func (l language) ledgerOnly() string {
	return l.t(
		"Data loss was judged only by the ledger, which appends to a small, new disk and can miss damage to a large, "+
			"used one. These results do not have the integrity workload.",
		"Kehilangan data hanya dinilai dengan ledger, yang menulis berurutan pada disk kecil dan baru sehingga dapat "+
			"melewatkan kerusakan pada disk besar yang sudah terpakai. Hasil ini tidak mencakup beban integritas.")
}

// lossCell is the verdict table's text for the criterion on data loss.
func (d *document) lossCell(c result.Criterion) string {
	var lost, corrupt float64
	for _, w := range c.Workloads {
		lost, corrupt = lost+float64(w.Lost), corrupt+float64(w.Corrupt)
	}
	text := d.t("%s of %s lost", "%s dari %s hilang", lost, float64(c.N))
	if corrupt > 0 && lost == 0 {
		text = d.t("%s corrupt", "%s rusak", corrupt)
	} else if corrupt > 0 {
		text += d.t(", %s corrupt", ", %s rusak", corrupt)
	}
	if !d.study.BothWorkloads {
		text += d.t(" (ledger only)", " (hanya ledger)")
	}
	return text
}

func (d *document) integrity(all []*result.Experiment) section {
	sec := section{
		title:      d.t("Do disks stay intact?", "Apakah isi disk tetap utuh?"),
		slideTitle: d.t("Answer: disk integrity", "Jawaban: integritas disk"),
	}
	d.answerIntegrity(&sec, all)
	storage := d.t("Storage", "Penyimpanan")
	rows := [][]string{{
		storage, d.t("Writes", "Penulisan"), d.t("Last writes lost", "Penulisan terakhir hilang"),
		d.t("Corrupt blocks", "Blok rusak"), d.t("Finding", "Temuan"),
	}}
	details := [][]string{{
		storage, "Guest", d.t("Event", "Peristiwa"), "n", "Disk (GiB)", d.t("Interruption", "Jeda layanan"),
		d.t("Last writes lost", "Penulisan terakhir hilang"), d.t("Finding", "Temuan"),
	}}
	for _, s := range d.study.Environment.Storages {
		on := slices.DeleteFunc(slices.Clone(all), func(e *result.Experiment) bool { return e.Storage != s.Name })
		for _, e := range on {
			details = append(details, d.integrityRow(e))
		}
		if w := result.IntegrityOf(on...); w.Acknowledged > 0 {
			rows = append(rows, []string{
				d.storageName(s.Name), d.number(float64(w.Acknowledged)), d.number(float64(w.Lost)),
				d.number(float64(w.Corrupt)), d.finding(w),
			})
		}
	}
	sec.table(d.t("Disk integrity by storage", "Integritas disk menurut penyimpanan"), d.t(
		"The acknowledged writes of the integrity workload. A disk that only lacks the last writes is as it was at an "+
			"earlier instant. A corrupt disk is in a state that it never had.",
		"Penulisan terkonfirmasi pada beban integritas. Disk yang hanya kehilangan penulisan terakhir sama dengan "+
			"keadaannya pada suatu saat sebelumnya. Disk yang rusak berada dalam keadaan yang tidak pernah "+
			"dimilikinya."), rows)
	sec.table("", d.t(
		"The same by experiment; n counts the completed checks. The interruption is the longest downtime or recovery.",
		"Rincian per eksperimen; n adalah jumlah pemeriksaan yang selesai. Jeda layanan adalah waktu henti atau "+
			"pemulihan terlama."), details)
	return sec
}

func (d *document) integrityRow(e *result.Experiment) []string {
	guest, event, metric, unit := "VM", d.fault(result.EventMigration), e.DowntimeMetric(), " ms"
	if e.Container {
		guest = d.t("Container", "Kontainer")
	}
	if e.InjectsFaults() {
		event, metric, unit = d.recoveryName(e), result.RecoveryS, " s"
	}
	w, pause, lost := result.IntegrityOf(e), "–", "–"
	if times := result.Observed(metric, e); times.N > 0 {
		pause = d.number(times.Max) + unit
	}
	if w.Acknowledged > 0 {
		lost = d.t("%s of %s", "%s dari %s", float64(w.Lost), float64(w.Acknowledged))
	}
	return []string{
		d.storageName(e.Storage), guest, event, strconv.Itoa(result.Observed(result.IntegrityLost, e).N),
		d.median(result.Observed(result.IntegrityDiskGiB, e)), pause, lost, d.finding(w),
	}
}

func (d *document) finding(w result.Evidence) string {
	text := d.outcome(w.Outcome)
	switch {
	case w.Corrupt > 0:
		text = d.t("corrupt", "rusak")
	case w.Lost > 0:
		text = d.t("last writes lost", "penulisan terakhir hilang")
	case w.Outcome == result.Met:
		text = d.t("intact", "utuh")
	}
	return d.mark(w.Outcome) + text
}

func (d *document) answerIntegrity(sec *section, all []*result.Experiment) {
	w := result.IntegrityOf(all...)
	checks := d.count(result.Observed(result.IntegrityLost, all...).N, "check", "pemeriksaan")
	where := func(metric string) string {
		var names []string
		for _, e := range all {
			if name := d.storageName(e.Storage); result.Observed(metric, e).Sum > 0 && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
		return d.join(names)
	}
	if w.Corrupt > 0 {
		sec.addAnswer(d.t("No: %s found %s (%s).", "Tidak: %s menemukan %s (%s).",
			checks, d.count(w.Corrupt, "corrupt block", "blok rusak"), where(result.IntegrityCorrupt)))
	}
	switch {
	case w.Corrupt > 0:
	case w.Lost > 0:
		sec.addAnswer(d.t("%s found no corruption, but the last writes were lost (%s): %s of the integrity workload.",
			"%s tidak menemukan kerusakan, tetapi penulisan terakhir hilang (%s): %s pada beban integritas.",
			checks, where(result.IntegrityLost), float64(w.Lost)))
	case w.Outcome == result.Inconclusive:
		sec.addAnswer(d.t("The run does not show it: a trial failed before its disk had been read back.",
			"Studi ini tidak membuktikannya: ada percobaan yang gagal sebelum disknya dibaca kembali."))
	case w.Outcome == result.Met:
		sec.addAnswer(d.t("Yes, in the cases tested. In %s, none of %s acknowledged scattered writes was lost, "+
			"and no block was corrupt.",
			"Ya, untuk kasus yang diuji. Dalam %s, tidak satu pun dari %s penulisan tersebar yang terkonfirmasi "+
				"hilang, dan tidak ada blok yang rusak.", checks, float64(w.Acknowledged)))
	}
	if downtime := result.Observed(result.DowntimeMS, all...); downtime.N > 0 {
		sec.addAnswer(d.t("In %s under this workload, the longest downtime was %s ms; the limit is 1 s.",
			"Dalam %s dengan beban ini, waktu henti terlama adalah %s ms; batasnya 1 s.",
			d.count(downtime.N, "live migration", "migrasi langsung"), downtime.Max))
	}
}
