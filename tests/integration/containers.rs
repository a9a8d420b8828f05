//! The requirements of container engines: an overlay whose upper directory is on the mount.

use ministry_tests::{Cluster, Program};

use crate::{MINUTE, healthy};

#[test]
fn an_overlay_has_its_upper_directory_on_a_mount() {
    let mut cluster = Cluster::light(1);
    let story = "
        cd \"$scratch\"
        mkdir -p lower/dir/deep lower/gone lower/replaced merged \"$mnt/upper\" \"$mnt/work\"
        for file in top dir/one dir/deep/two gone/three replaced/four; do
            echo \"$file\" > \"lower/$file\"
        done
        layers=\"lowerdir=lower,upperdir=$mnt/upper,workdir=$mnt/work,redirect_dir=on\"
        mount -t overlay overlay -o \"$layers\" merged
        grep two merged/dir/deep/two
        echo new > merged/dir/new; echo more >> merged/top; chmod 600 merged/dir/one
        rm merged/gone/three; [ -c \"$mnt/upper/gone/three\" ]; rmdir merged/gone
        rm -r merged/replaced; mkdir merged/replaced; ls merged/replaced | fails grep .
        mv merged/dir merged/moved; mv merged/moved/deep merged/deep; ln merged/top merged/moved/linked
        listed() { ls \"$1\" | xargs; }
        [ \"$(listed merged)\" = 'deep moved replaced top' ]
        umount merged
        # All changes are stored on the mount.
        mount -t overlay overlay -o \"$layers\" merged
        [ \"$(listed merged)\" = 'deep moved replaced top' ]
        [ \"$(listed merged/moved)\" = 'linked new one' ]; ls merged/replaced | fails grep .
        grep two merged/deep/two; grep more merged/moved/linked
        [ \"$(stat -c %a merged/moved/one)\" = 600 ]
        rm -r merged/*; ls merged | fails grep .
        umount merged
        [ \"$(listed lower)\" = 'dir gone replaced top' ]";
    // In its own mount namespace, so that the overlay is always unmounted.
    Program::script(story)
        .isolated()
        .env("scratch", cluster.scratch())
        .env("mnt", cluster.mount(0))
        .within(MINUTE)
        .ok();
    healthy(&mut cluster);
}
