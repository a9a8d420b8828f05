//! The arguments of `tier`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use ministry_types::tiers::Code;
use ministry_types::units;

use super::volume::VolumeArgs;

/// `ministryctl tier`.
#[derive(Debug, Subcommand)]
pub enum TierCommand {
    /// Add a place for cold data: an S3 bucket, or an erasure code on the nodes.
    #[command(after_help = "\
For a bucket, each node needs the file /etc/ministry/tiers/NAME, with the lines
AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... The nodes test the bucket first.

Examples:
  ministryctl tier create cloud --bucket s3://files/ministry --endpoint https://s3.example.com
  ministryctl tier create archive --code 4+2")]
    Create(TierCreateArgs),
    /// Give the bucket of a tier another address. It must be the same bucket, or a complete copy of it.
    #[command(
        after_help = "Examples:\n  ministryctl tier update cloud --endpoint https://storage.example.com"
    )]
    Update(TierUpdateArgs),
    /// Say where the quiet files of a directory go. It becomes a volume.
    #[command(after_help = "\
Examples:
  ministryctl tier set /mnt/ministry/projects archive --after 30d --early-when-full
  ministryctl tier set /mnt/ministry/projects hot --wait")]
    Set(TierSetArgs),
    /// Search now for the files that are old enough, instead of within the hour.
    #[command(after_help = "Examples:\n  ministryctl tier apply /mnt/ministry/projects --wait")]
    Apply {
        #[command(flatten)]
        volume: VolumeArgs,
        /// Wait until the policies are carried out in the directory's volume. Fails if bytes cannot move.
        #[arg(long)]
        wait: bool,
    },
    /// Show the tiers, the policies, and the bytes that are cold or waiting.
    #[command(after_help = "Examples:\n  ministryctl tier status")]
    Status,
    /// Check that a tier has all its pieces, repair fragments, and name the files that cannot be read.
    #[command(after_help = "Examples:\n  ministryctl tier check cloud")]
    Check {
        /// The tier.
        name: String,
        /// Read and verify all bytes, instead of only the sizes. A provider may charge for that.
        #[arg(long)]
        read: bool,
    },
    /// End the pause of a tier. First make sure that no other copy of this cluster will use it.
    #[command(after_help = "Examples:\n  ministryctl tier claim cloud")]
    Claim {
        /// The tier.
        name: String,
    },
    /// Let go of the pieces that are held because a node was away when their bytes came back.
    #[command(after_help = "Examples:\n  ministryctl tier prune cloud --dry-run")]
    Prune(TierNameArgs),
    /// Remove a tier that is empty, and that no policy names.
    #[command(after_help = "Examples:\n  ministryctl tier remove cloud")]
    Remove {
        #[command(flatten)]
        tier: TierNameArgs,
        /// Do not wait for the garbage of a bucket. It stays there, and you can delete it yourself.
        #[arg(long)]
        leave_garbage: bool,
    },
}

/// `tier create`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("place").required(true).args(["bucket", "code"])))]
pub struct TierCreateArgs {
    /// A name of letters, digits, '-' and '_'.
    pub name: String,
    /// An existing bucket, and a folder in it.
    #[arg(long, value_name = "s3://NAME/PREFIX")]
    pub bucket: Option<String>,
    /// The server of the bucket [default: Amazon's for the region].
    #[arg(long, value_name = "URL", conflicts_with = "code")]
    pub endpoint: Option<String>,
    /// The region of the bucket [default: us-east-1].
    #[arg(long, conflicts_with = "code")]
    pub region: Option<String>,
    /// K fragments of data and M of parity, each on another node. Any M of them can be lost.
    #[arg(long, value_name = "K+M")]
    pub code: Option<Code>,
    /// For tests: a smaller size of the segments.
    #[arg(long, hide = true)]
    pub test_segment_bytes: Option<u64>,
    /// For tests: a shorter time between two beats.
    #[arg(long, hide = true, value_parser = units::timeout)]
    pub test_beat: Option<Duration>,
    /// For tests: fewer beats for which garbage stays.
    #[arg(long, hide = true)]
    pub test_beats: Option<u16>,
}

/// `tier update`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("place").required(true).multiple(true).args(["bucket", "endpoint", "region"])))]
pub struct TierUpdateArgs {
    /// The tier.
    pub name: String,
    /// The bucket, and the folder in it.
    #[arg(long, value_name = "s3://NAME/PREFIX")]
    pub bucket: Option<String>,
    /// The server of the bucket.
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// The region of the bucket.
    #[arg(long)]
    pub region: Option<String>,
}

/// `tier set`.
#[derive(Debug, Args)]
pub struct TierSetArgs {
    #[command(flatten)]
    pub volume: VolumeArgs,
    /// The name of a tier. 'hot' brings all data back, and 'inherit' follows the volume around it.
    pub tier: String,
    /// The time since the last change of a file [default: 30d].
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    pub after: Option<Duration>,
    /// While a disk has less than a fifth free, take younger files too, down to an hour.
    #[arg(long)]
    pub early_when_full: bool,
    /// Wait until the policy is carried out. Fails if bytes cannot move.
    #[arg(long)]
    pub wait: bool,
}

/// `tier prune` and `tier remove`.
#[derive(Debug, Args)]
pub struct TierNameArgs {
    /// The tier.
    pub name: String,
    /// Say what would happen, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
}
