package provision

// The servers that these scripts start last until their node loses power. The lab tests use them to control
// when a server returns; a Backend has boot scripts instead.

// ZFSScript is a shell script that starts zfs-fuse in a node and provides the pool "tank" in a file of 2 GiB. It
// imports the pool if the file exists, as after a power loss, and creates it otherwise.
const ZFSScript = `mkdir -p /run/zfs /run/lock/zfs /var/lib/zfs /etc/zfs && : >/etc/zfs/zfsrc && rm -f /var/lib/zfs/zpool.cache
setsid sauh lab internal zfs-fuse -n --no-kstat-mount -m 64 -a 0 -e 0 </dev/null >/run/zfs/log 2>&1 &
for i in $(seq 1000); do zpool list >/dev/null 2>&1 && break; kill -0 $! || exit; sleep 0.1; done
if [ -e /var/lib/sauh/tank.img ]; then exec zpool import -f -d /var/lib/sauh tank; fi
truncate -s 2G /var/lib/sauh/tank.img && zpool create -f -m /tank tank /var/lib/sauh/tank.img && zfs set atime=off tank`

// NFSExport is the directory that NFSScript creates for a storage.
const NFSExport = "/srv/nas/vms"

// NFSScript is a shell script that starts an NFS server for /srv/nas in a node and returns when it responds. It serves
// only NFS 3, for QEMU's own client: the kernel of a lab often cannot mount NFS.
const NFSScript = `mkdir -p /run/rpcbind /run/ganesha /var/lib/nfs/ganesha ` + NFSExport + `
cat >/run/ganesha/conf <<END
NFS_CORE_PARAM { Protocols = 3; Allow_Set_IO_Flusher_Fail = true; }
NFSV4 { Graceless = true; RecoveryBackend = fs; }
EXPORT { Export_Id = 1; Path = /srv/nas; Pseudo = /srv/nas; Access_Type = RW; Squash = No_Root_Squash; Sectype = sys; FSAL { Name = VFS; } }
END
rpcbind && setsid ganesha.nfsd -F -f /run/ganesha/conf -L /run/ganesha/log -p /run/ganesha/pid </dev/null >/dev/null 2>&1 &
for i in $(seq 1000); do rpcinfo -t 127.0.0.1 nfs 3 >/dev/null 2>&1 && exit; sleep 0.1; done
tail -n 5 /run/ganesha/log >&2; exit 1`
