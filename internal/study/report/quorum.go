package report

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/study/result"
)

func (d *document) quorumName(e *result.Experiment) string {
	if e.Fault == result.CablePull {
		return d.t("One node isolated", "Satu node terisolasi")
	}
	return d.fault(e.Fault)
}

func (d *document) quorum(all []*result.Experiment) section {
	sec := section{
		title: d.t("Does the topology keep quorum and prevent split brain?",
			"Apakah topologi menjaga kuorum dan mencegah split brain?"),
		slideTitle: d.t("Answer: quorum and split brain", "Jawaban: kuorum dan split brain"),
	}
	done := measured(all, result.OutageS)
	d.answerQuorum(&sec, all, done)
	if len(done) == 0 {
		return sec
	}
	sec.paragraph(d.t(
		"Each fault struck while an HA-managed guest was writing to its disk. The study polled every node, "+
			"and tried to change the configuration on both sides of the fault.",
		"Setiap gangguan diberikan saat guest yang dikelola HA sedang menulis ke disknya. Studi memeriksa setiap "+
			"node dan mencoba mengubah konfigurasi di kedua sisi gangguan."))
	var faults []string
	for _, e := range done {
		faults = append(faults, d.quorumName(e)+": "+map[result.Fault]string{
			result.LinkCut: d.t("the guest's node loses one of its two networks.",
				"node tempat guest berjalan kehilangan salah satu dari dua jaringannya."),
			result.CablePull: d.t("the guest's node loses both networks.",
				"node tempat guest berjalan kehilangan kedua jaringannya."),
			result.OneWay: d.t("the guest's node hears the others, but they do not hear it.",
				"node tempat guest berjalan menerima paket dari node lain, tetapi paketnya sendiri tidak sampai."),
			result.MajorityOff: d.t("the other two nodes lose power.", "dua node lainnya kehilangan daya."),
		}[e.Fault])
	}
	sec.blocks = append(sec.blocks, block{title: d.t("The faults", "Gangguan yang diuji"), items: faults})
	if !d.study.Lab() {
		sec.paragraph(d.t("An isolated node was out of the study's reach too, so only the majority was tested for "+
			"that fault.",
			"Node yang terisolasi juga tidak terjangkau oleh studi, sehingga pada gangguan itu hanya sisi mayoritas "+
				"yang diuji."))
	}
	c := &canvas{language: d.language}
	top := c.legend(
		key{green, d.t("quorate; guest responds; one writer", "berkuorum; guest membalas; satu penulis")},
		key{yellow, d.t("no quorum; no reply; no writer", "tanpa kuorum, balasan, atau penulis")},
		key{grey, d.t("node unreachable", "node tak terjangkau")})
	rows := [][]string{{
		d.t("Fault", "Gangguan"), "n", d.t("Majority quorate (%%)", "Mayoritas berkuorum (%%)"),
		d.t("Read-only after (s)", "Hanya-baca setelah (s)"),
		d.t("Minority changes", "Perubahan di sisi minoritas"), d.t("Most writers", "Proses penulis maks."),
		d.t("Guest outage (s)", "Guest terhenti (s)"),
		d.t("Lost writes", "Penulisan hilang"),
	}}
	for i, e := range done {
		t := e.Typical(result.OutageS)
		var lanes []lane
		for _, name := range slices.Sorted(maps.Keys(t.Series)) {
			if node, ok := strings.CutPrefix(name, result.QuorumSeries); ok {
				lanes = append(lanes, lane{node, t.Series[name]})
			}
		}
		lanes = append(lanes, lane{"Guest", t.Series[result.GuestSeries]})
		if writers := t.Series[result.WritersSeries]; writers != nil {
			lanes = append(lanes, lane{d.t("Writers", "Penulis"), writers})
		}
		a := c.grid(i, min(2, len(done)), top, 66+16*float64(len(d.study.Environment.Nodes)+2))
		c.title(a.x+8, a.y+10, fromX, shorten(d.quorumName(e)+" ("+t.Node+")", a.w-16))
		c.lanes(area{a.x, a.y + 24, a.w, a.h - 24}, lanes, t.Events,
			d.t("seconds since the fault", "detik sejak gangguan"))
		rows = append(rows, []string{
			d.quorumName(e), strconv.Itoa(e.Stats(result.OutageS).N), d.spread(e.Stats(result.MajorityPct)),
			d.spread(e.Stats(result.ReadOnlyS)),
			d.maxValue(result.MinorityWrites, e), d.maxValue(result.Writers, e), d.spread(e.Stats(result.OutageS)),
			d.lost(e),
		})
	}
	sec.figure("quorum", d.t("Quorum during each fault", "Kuorum selama setiap gangguan"), d.t(
		"The state of each node and of the guest in a typical trial. The dashed lines are the fault and its repair.",
		"Keadaan setiap node dan guest pada percobaan yang representatif. Garis putus-putus menandai gangguan dan "+
			"perbaikannya."), c)
	sec.table("", d.t(
		"Quorum and split brain. Minority changes are configuration changes that a node accepted without a majority. "+
			"The guest's outage adds up all pauses over 100 ms.",
		"Kuorum dan split brain. Perubahan di sisi minoritas adalah perubahan konfigurasi yang diterima node tanpa "+
			"mayoritas. Lama guest terhenti adalah jumlah semua jeda di atas 100 ms."), rows)
	return sec
}

// maxValue formats the largest value of a metric in any trial.
func (l language) maxValue(metric string, e *result.Experiment) string {
	s := result.Observed(metric, e)
	s.Median = s.Max
	return l.median(s)
}

// lostWrites counts the lost writes of all trials.
func lostWrites(all ...*result.Experiment) float64 {
	return result.Observed(result.Lost, all...).Sum + result.Observed(result.Wrong, all...).Sum
}

func (l language) lost(all ...*result.Experiment) string {
	acknowledged := result.Observed(result.Acknowledged, all...)
	if acknowledged.N == 0 {
		return "–"
	}
	return l.t("%s of %s", "%s dari %s", lostWrites(all...), acknowledged.Sum)
}

func (d *document) answerQuorum(sec *section, all, done []*result.Experiment) {
	failed, trials := 0, 0
	for _, e := range all {
		failed, trials = failed+len(e.Errors()), trials+len(e.Trials)
	}
	writers, wrong := result.Observed(result.Writers, all...), result.Observed(result.Wrong, all...)
	changes := result.Observed(result.MinorityWrites, all...)
	switch count := d.count(trials, "trial", "percobaan"); {
	case trials == 0:
		return
	case writers.Max > 1 || wrong.Sum > 0 || changes.Sum > 0:
		sec.addAnswer(d.t("No. The study saw up to %s writers on one disk, %s overwritten records and %s changes "+
			"without a majority.",
			"Tidak. Studi menemukan hingga %s proses penulis pada satu disk, %s record yang tertimpa, "+
				"dan %s perubahan tanpa mayoritas.",
			writers.Max, wrong.Sum, changes.Sum))
	case failed > 0:
		sec.addAnswer(d.t("The run does not show it: %d of %s failed, although none revealed a split brain.",
			"Studi ini belum membuktikannya: %d dari %s gagal, meskipun tidak satu pun menunjukkan split brain.",
			failed, count))
	case writers.N > 0:
		sec.addAnswer(d.t("Yes, for the faults tested. In %s, the guest's disk never had two writers, "+
			"and %s acknowledged writes were lost.",
			"Ya, untuk gangguan yang diuji. Dalam %s, disk guest tidak pernah memiliki dua proses penulis, "+
				"dan %s penulisan terkonfirmasi hilang.",
			count, d.lost(all...)))
	default:
		sec.addAnswer(d.t("Yes, for the faults tested. In %s, there was no sign of a second writer, "+
			"and %s acknowledged writes were lost.",
			"Ya, untuk gangguan yang diuji. Dalam %s, tidak ada tanda proses penulis kedua, "+
				"dan %s penulisan terkonfirmasi hilang.",
			count, d.lost(all...)))
	}
	for _, e := range done {
		name, majority, readOnly := d.quorumName(e), d.percent(e.Stats(result.MajorityPct).Min, 1),
			e.Stats(result.ReadOnlyS)
		switch {
		case e.Fault == result.LinkCut:
			sec.addAnswer(d.t("%s: all nodes kept quorum over the second network.",
				"%s: semua node tetap berkuorum melalui jaringan kedua.", name))
		case e.Fault == result.MajorityOff:
			sec.addAnswer(d.t("%s: after %s s, the last node reported no quorum; it refused changes and still served "+
				"reads. Its HA guest was paused for %s s.",
				"%s: setelah %s s, node terakhir melaporkan hilangnya kuorum; perubahan ditolak dan pembacaan tetap "+
					"dilayani. Guest HA-nya dijeda selama %s s.",
				name, d.median(readOnly), e.Stats(result.OutageS).Median))
		default:
			sec.addAnswer(d.t("%s: the majority had quorum in %s of the polls, and the guest was down for %s s.",
				"%s: mayoritas berkuorum pada %s pemeriksaan, dan guest terhenti selama %s s.",
				name, majority, e.Stats(result.OutageS).Median))
		}
	}
}
