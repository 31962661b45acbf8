"""ROS and MCAP bags: their poses, cameras, images and LiDAR sweeps."""
