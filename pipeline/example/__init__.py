"""The synthetic flights of `epitransfer example`: scenes, photos, logs, LiDAR and the truth."""
