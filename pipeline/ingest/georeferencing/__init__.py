"""What the files say: the time and the pose of each photo. It looks at no pixel."""
