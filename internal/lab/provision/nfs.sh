# Boot script of the lab: serves $EXPORT over NFS 3 in the lab's network.
set -eu
serving() { rpcinfo -n 2049 -t 127.0.0.1 nfs 3 >/dev/null 2>&1; }
serving && exit
LOG=$(dirname "$0")/ganesha.log
export LOG
mkdir -p "$EXPORT"
# The lab shares the host's file systems, so the server gets a private /run and /var/lib/nfs. In its own PID
# namespace, rpcbind exits with the server.
setsid unshare --mount --pid --fork --mount-proc sh -eu >>"$LOG" 2>&1 <<'SERVER' &
mount -t tmpfs run /run
mount -t tmpfs state /var/lib/nfs
mkdir -p /run/rpcbind /run/ganesha /var/lib/nfs/ganesha
cat >/run/ganesha/conf <<END
NFS_CORE_PARAM {
	Protocols = 3; MNT_Port = 20048; Enable_NLM = false; Enable_RQUOTA = false; Allow_Set_IO_Flusher_Fail = true;
}
NFSV4 { Graceless = true; RecoveryBackend = fs; }
EXPORT {
	Export_Id = 1; Path = "$EXPORT"; Pseudo = /nfs; Access_Type = RW; Squash = No_Root_Squash; Sectype = sys;
	FSAL { Name = VFS; }
}
END
rpcbind
ganesha.nfsd -F -f /run/ganesha/conf -N NIV_WARN -L "$LOG" -p /run/ganesha/pid </dev/null
SERVER
for _ in $(seq 600); do
	serving && exit
	kill -0 $! 2>/dev/null || break
	sleep 0.1
done
tail -n 5 "$LOG" >&2
exit 1
